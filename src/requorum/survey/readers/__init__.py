"""Read one data dir into evidence. These modules run on the hosts: Python 3.8, standard library only."""
