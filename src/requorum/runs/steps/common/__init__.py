"""Steps that several procedures use."""
