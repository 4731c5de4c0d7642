"""Ansible's inventories: with the operator's own Ansible, or without it."""

from requorum.inventory.ansible.inventory import AnsibleHost, AnsibleInventory, Vaulted, load

__all__ = ["AnsibleHost", "AnsibleInventory", "Vaulted", "load"]
