"""Unpack compressed, archived, encrypted and altered backups on the operator's machine."""
