"""Write text to a terminal safely, and wrap it to fit."""
