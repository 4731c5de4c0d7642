"""A verdict in words: what is lost, what was read, what will be done. Pure."""

from collections.abc import Sequence

from requorum.evidence import revision_bumps
from requorum.verdict import model
from requorum.verdict.cluster.wal_checks import needed
from requorum.verdict.loss.quorum_proof import start_loss
from requorum.verdict.model import Loss, QuorumProof, Source, StartAsIs


def cluster_name(name: str, cluster_id: int) -> str:
    """The name that an operator types to confirm: the inventory's, and the first 8 digits of the cluster id."""
    digits = f"{cluster_id:016x}"[:8] if cluster_id else "00000000"
    return f"{name}-{digits}" if name else digits


def who_leads(names: Sequence[str]) -> str:
    """That some members serve, as a sentence."""
    return f"{', '.join(names)} answer{'s' if len(names) == 1 else ''} with a leader"


def loss_text(loss: Loss) -> str:
    """A loss in words."""
    if not loss.known:
        return f"loss cannot be known, because {loss.why[0]}" if loss.why else "loss cannot be known"
    if loss.at_most == 0:
        words = "no write lost" if not loss.unproven else "no write lost as far as the disks show"
    elif loss.exact:
        words = f"{loss.at_most} write{'s' if loss.at_most > 1 else ''} lost"
    elif revision_bumps.may_include_bump(loss.at_most):
        words = f"loses {revision_bumps.at_most(loss.at_most)}"
    else:
        words = f"at most {loss.at_most} write{'s' if loss.at_most > 1 else ''} lost"
    return words + (" (unproven)" if loss.unproven else "")


def read_proof(basis: QuorumProof | None) -> tuple[str, ...]:
    """Which voters' logs were read to where, and what follows."""
    if basis is None:
        return ()
    lines = []
    for witness in basis.witnesses:
        holes = sum(run.count for run in witness.unreadable)
        how = "read to its end" if witness.to_end else "not read to its end"
        how += f", {holes} {'entry' if holes == 1 else 'entries'} unreadable" if holes else ""
        if witness.member != basis.follows:
            how += (
                f", the same as {basis.follows}'s up to {witness.agrees_to}"
                if witness.agrees_to
                else ", no entry in common"
            )
        lines.append(
            f"log of {witness.member}: term {witness.term}, index {witness.index}, {how}"
            + ("" if witness.votes else " (does not vote)")
        )
    if basis.voters and basis.read >= basis.needed and basis.unproven:
        lines.append(f"{basis.read} of {basis.voters} voters' logs were read to their end, which proves nothing here")
    elif basis.voters and basis.read >= basis.needed:
        along = "acknowledged along this history" if basis.elsewhere else "acknowledged"
        lines.append(
            f"{basis.read} of {basis.voters} voters' logs were read to their end: any write that was {along} is in "
            f"at least one of them, and the highest log holds them all ({basis.assumption})"
        )
    elif basis.voters:
        lines.append(
            f"only {basis.read} of {basis.voters} voters' logs were read to their end, {needed(basis.needed)} for a "
            f"proof: what only the others held cannot be known"
        )
    if basis.may_surface:
        lines.append(
            f"entry {basis.committed} is known to be committed; of the entries after it, at most {basis.may_surface} "
            f"{'write' if basis.may_surface == 1 else 'writes'} that nobody acknowledged may come back, as after any change "
            f"of leader"
        )
    return tuple(lines)


def start_summary(start: StartAsIs, basis: QuorumProof | None, exception: str = "") -> str:
    nothing = loss_text(start_loss(basis)) + exception
    behind = [left.member for left in start.left_behind]
    left = f"; {', '.join(behind)} {'stays' if len(behind) == 1 else 'stay'} fenced" if behind else ""
    return f"no restore is needed: start {', '.join(start.members)}; {nothing}{left}"


def start_proof(start: StartAsIs, basis: QuorumProof | None) -> tuple[str, ...]:
    unproven = (f"unproven: {basis.unproven}",) if basis is not None and basis.unproven else ()
    return (
        *unproven,
        *(f"lost: {text}" for text in (basis.elsewhere if basis is not None else ())),
        "the members to start are a majority in every configuration that may apply, and one of them has the highest log",
        f"{', '.join(start.first)} start first: no member with a lower log can be elected without the vote of the highest",
        f"revision after the start: at least {start.revision}",
    )


def source_proof(source: Source, exception: str = "") -> tuple[str, ...]:
    what = {
        model.OWN_LOG: f"replay entries {source.from_index + 1} to {source.to_index} of {source.member}'s log onto its db",
        model.MERGED_LOG: f"replay entries {source.from_index + 1} to {source.to_index} "
        + (f"onto {source.member}'s db" if source.db else "onto an empty store: the log goes back to its first entry"),
        model.BARE_DB: f"take {source.member}'s db as it is",
        model.SNAPSHOT: f"restore {source.db}",
    }[source.kind]
    how = "exactly" if source.revision_exact else "at most"
    lines = [f"{what}: {how} revision {source.revision}"]
    for piece in source.pieces:
        which = f"entry {piece.first}" if piece.first == piece.last else f"entries {piece.first} to {piece.last}"
        lines.append(f"  {which} from {piece.member}'s log: {piece.why}")
    if source.modified:
        lines.append(f"its db file was last changed {source.modified}; an etcd in a crash loop changes it too")
    if not source.loss.known:
        return (*lines, loss_text(source.loss))
    lines += [f"loss: {loss_text(source.loss)}{exception}"] + [f"  {why}" for why in source.loss.why]
    if source.loss.unproven:
        lines.append(f"unproven: {source.loss.unproven}")
    return tuple(lines)
