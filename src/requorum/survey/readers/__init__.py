"""Collect evidence from a member's files. These modules run on the hosts: Python 3.8, standard library only."""
