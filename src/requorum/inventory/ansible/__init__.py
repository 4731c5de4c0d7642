"""Read Ansible inventories, whether or not Ansible is installed."""

from requorum.inventory.ansible.inventory import AnsibleHost, AnsibleInventory, Vaulted, load

__all__ = ["AnsibleHost", "AnsibleInventory", "Vaulted", "load"]
