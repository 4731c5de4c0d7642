"""Signing keys, as the manual has users make them."""

import subprocess


def new_signer(path, *options):
    """Write a private key to ``path``, and return the settings that use it."""
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", path, *options], check=True)
    return {"signers": [path.with_name(f"{path.name}.pub").read_text().strip()], "signing_key": str(path)}
