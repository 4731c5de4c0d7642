"""Write the repaired remains of a db as a snapshot, and name the keys that are in doubt."""
