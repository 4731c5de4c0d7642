"""The parts of advice that depend on where a member runs. The defaults are those for a host."""

from __future__ import annotations

from dataclasses import dataclass

from requorum.base.messages.hint import Hint


@dataclass(frozen=True, slots=True, kw_only=True)
class Advice:
    """Each text is a clause of a hint.

    - ``has_host``: whether the operator can run commands beside the member's files
    - ``restart``: the command that starts a pod or container again, to be run where requorum runs; empty on a host
    - ``gain_access``: how to read files that were denied
    - ``explain_settings``: what to do if requorum cannot read the settings
    - ``correct_settings``: how to change a setting
    - ``settings_in``: where the settings come from, if requorum may not edit them
    - ``issuer``: how to get a new certificate, if no command is known
    - ``free_space``: how to get more space, if the operator has no shell beside the files
    - ``start_afresh``: how to give a new member an empty data dir in that case
    """

    has_host: bool = True
    restart: tuple[str, ...] = ()
    gain_access: str = "rerun the command as root"
    explain_settings: str = (
        "fix the member's etcd configuration (an empty data dir is fine); if the host is not a member, use a "
        "requorum.yaml that omits it"
    )
    correct_settings: str | Hint = "correct the setting"
    settings_in: str = ""
    issuer: str = ""
    free_space: str = ""
    start_afresh: str = ""

    def on(self, host: str) -> str:
        """Return the words that say where to run a command."""
        return f"on {host}, " if self.has_host else ""
