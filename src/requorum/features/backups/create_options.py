"""What the operator can choose for one backup."""

from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True, slots=True, kw_only=True)
class CreateOptions:
    """The options of ``requorum backup create``. ``stores`` and ``recipients`` replace those in the inventory."""

    stores: tuple[str, ...] = ()
    recipients: tuple[str, ...] = ()
    include_secrets: bool = False
    verify: bool = True
    member: str = ""
    spool_dir: Path | None = None
    prune: bool = False
    if_due: bool = False
    new_cluster: bool = False
    make_current: bool = False

    @property
    def args(self) -> tuple[str, ...]:
        """The command-line options that make these choices."""
        values = {
            "--store": self.stores,
            "--recipient": self.recipients,
            "--member": (self.member,),
            "--spool-dir": (str(self.spool_dir or ""),),
        }
        switches = {
            "--include-secrets": self.include_secrets,
            "--no-verify": not self.verify,
            "--prune": self.prune,
            "--if-due": self.if_due,
            "--new-cluster": self.new_cluster,
            "--make-current": self.make_current,
        }
        pairs = [f"{flag}={value}" for flag, given in values.items() for value in given if value]
        return (*pairs, *(flag for flag, on in switches.items() if on))
