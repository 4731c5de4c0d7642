"""Format the loss, the proof and the recommended action of a verdict as text."""

from collections.abc import Sequence

from requorum.survey.evidence import revision_bumps
from requorum.verdict import model
from requorum.verdict.cluster.wal_checks import format_needed
from requorum.verdict.model import Loss, Origin, QuorumProof, Source, StartAsIs


def cluster_name(name: str, cluster_id: int) -> str:
    """Return the name that the operator types as confirmation: ``name`` plus the first 8 hex digits of the cluster ID."""
    digits = f"{cluster_id:016x}"[:8] if cluster_id else "00000000"
    return f"{name}-{digits}" if name else digits


def describe_serving(names: Sequence[str]) -> str:
    """Return a clause such as "m1, m2 are running with a leader"."""
    return f"{', '.join(names)} {'is' if len(names) == 1 else 'are'} running with a leader"


def describe_source(source: Source) -> str:
    """Return a readable name for a recovery source, such as "m1's db and WAL"."""
    if source.salvage:
        auth = " with authentication turned OFF" if source.salvage.auth_disabled else ""
        return _describe_base(source) + (" and the WAL" if source.pieces else "") + auth
    if not source.db:
        return f"the WAL entries of {', '.join(dict.fromkeys(wal_slice.member for wal_slice in source.pieces))}"
    return {
        model.OWN_LOG: f"{source.member}'s db and WAL",
        model.MERGED_LOG: f"{_describe_base(source)} and the {'' if source.from_snapshot else 'merged '}WAL",
        model.BARE_DB: f"{source.member}'s db alone",
        model.SNAPSHOT: source.id,
    }[source.kind]


def _describe_base(source: Source) -> str:
    if source.salvage:
        return f"the salvaged {source.base}" if source.from_snapshot else f"{source.member}'s salvaged db"
    return source.base if source.from_snapshot else f"{source.member}'s db"


def format_since(origin: Origin | None, *, with_time: bool = True) -> str:
    """Return the clause that limits "no write lost", with a leading space, or an empty string if there is none."""
    if origin is None:
        return ""
    text = f" since this cluster was {origin.kind}"
    if origin.revision_exact or origin.revision > 1:
        text += f" at revision {origin.revision}{'' if origin.revision_exact else ' or later'}"
    return text + (f" (first started about {origin.started_about})" if with_time and origin.started_about else "")


def format_utc(time: str) -> str:
    """Format a time that is in RFC 3339 and UTC like "2026-01-31 03:14:07 UTC"."""
    return f"{time.replace('T', ' ').removesuffix('Z')} UTC"


def describe_kept_until(time: str) -> str:
    """State a loss as a time, which is in RFC 3339 and UTC."""
    return f"writes after {format_utc(time)} may be lost"


def loss_text(loss: Loss, *, with_time: bool = True) -> str:
    """Describe a loss, such as "at most 3 writes lost (unproven)"."""
    if loss.kept_until and not loss.known:
        return describe_kept_until(loss.kept_until)
    if not loss.known:
        return f"unknown number of writes lost: {loss.why[0]}" if loss.why else "unknown number of writes lost"
    if loss.at_most == 0 and loss.empty:
        text = "the cluster will be empty: the disks show no write" + format_since(loss.since, with_time=with_time)
        return text + (" (unproven)" if loss.unproven else "")
    if loss.at_most == 0:
        text = "no write lost" if not loss.unproven else "no write lost as far as the disks show (unproven)"
        return text + format_since(loss.since, with_time=with_time)
    if loss.exact:
        text = f"{loss.at_most} write{'s' if loss.at_most > 1 else ''} lost"
    elif revision_bumps.may_include_bump(loss.at_most):
        text = f"loses {revision_bumps.format_max_writes(loss.at_most)}"
    else:
        text = f"at most {loss.at_most} write{'s' if loss.at_most > 1 else ''} lost"
    return text + (" (unproven)" if loss.unproven else "")


def explain_quorum_proof(proof: QuorumProof | None) -> tuple[str, ...]:
    """Return lines that state how far each WAL was read and what that proves."""
    if proof is None:
        return ()
    lines = []
    for wal in proof.witnesses:
        unreadable = sum(entries.count for entries in wal.unreadable)
        state = "read to the end" if wal.to_end else "not read to the end"
        state += f", {unreadable} {'entry' if unreadable == 1 else 'entries'} unreadable" if unreadable else ""
        if wal.member != proof.follows:
            state += (
                f", matches {proof.follows}'s WAL up to entry {wal.agrees_to}"
                if wal.agrees_to
                else f", no entry in common with {proof.follows}'s WAL"
            )
        lines.append(
            f"WAL of {wal.member}: term {wal.term}, index {wal.index}, {state}"
            + ("" if wal.votes else " (does not vote)")
        )
    if proof.voters and proof.read >= proof.needed and proof.unproven:
        lines.append(
            f"{proof.read} of {proof.voters} voters' WALs were read to the end, but other evidence shows that "
            "acknowledged writes may still be missing"
        )
    elif proof.voters and proof.read >= proof.needed:
        scope = "write acknowledged on this timeline" if proof.elsewhere else "acknowledged write"
        lines.append(
            f"{proof.read} of {proof.voters} voters' WALs were read to the end, so every {scope} is in at least "
            f"one of them; the most up-to-date WAL has all of these writes ({proof.assumption})"
        )
    elif proof.voters == 1:
        lines.append("the only voter's WAL cannot show every write that was acknowledged")
    elif proof.voters:
        lines.append(
            f"{proof.read} of {proof.voters} voters' WALs were read to the end, but "
            f"{format_needed(proof.needed)} to rule out acknowledged writes that only the other voters have"
        )
    if proof.may_surface:
        lines.append(
            f"entries up to {proof.committed} are known to be committed; the recovery may also apply up to "
            f"{proof.may_surface} unacknowledged {'write' if proof.may_surface == 1 else 'writes'}, as can "
            "happen after any leader change"
        )
    return tuple(lines)


def start_summary(start: StartAsIs, loss: Loss, loss_caveat: str = "") -> str:
    """Return the one-line summary of a "start as is" verdict."""
    fenced = [excluded.member for excluded in start.left_behind]
    excluded = f"; {', '.join(fenced)} {'stays' if len(fenced) == 1 else 'stay'} fenced" if fenced else ""
    return f"no restore is needed: start {', '.join(start.members)}; {loss_text(loss)}{loss_caveat}{excluded}"


def explain_start(start: StartAsIs, proof: QuorumProof | None) -> tuple[str, ...]:
    """Return lines that explain why the cluster can start as is, and in which order."""
    unproven = (f"unproven: {proof.unproven}",) if proof is not None and proof.unproven else ()
    return (
        *unproven,
        *(f"lost: {text}" for text in (proof.elsewhere if proof is not None else ())),
        (
            "the members being started form a quorum in every raft configuration that could be in effect; one "
            "of these members has the most up-to-date WAL"
        ),
        (
            f"starting {', '.join(start.first)} first ensures that any leader needs the vote of the most "
            "up-to-date member"
        ),
        f"the cluster will start at revision {start.revision} or later",
    )


def explain_source(source: Source, loss_caveat: str = "") -> tuple[str, ...]:
    """Return lines that explain how a recovery source is built and which writes it lacks."""
    action = {
        model.OWN_LOG: f"replay entries {source.from_index + 1} to {source.to_index} of {source.member}'s WAL onto its db",
        model.MERGED_LOG: f"replay entries {source.from_index + 1} to {source.to_index} "
        + (
            f"onto {_describe_base(source)}" if source.db else "onto an empty store (the WAL starts at the first entry)"
        ),
        model.BARE_DB: f"use {_describe_base(source)} without WAL replay",
        model.SNAPSHOT: f"restore {_describe_base(source) if source.salvage else source.db}",
    }[source.kind]
    precision = "exactly" if source.revision_exact else "at most"
    lines = [f"{action}; the resulting revision is {precision} {source.revision}"]
    lines += [f"  {wal_slice.entries} from {wal_slice.origin}: {wal_slice.why}" for wal_slice in source.pieces]
    if source.modified:
        lines.append(
            f"the source's db file was last modified {source.modified}; a copy or a failed start also does that"
        )
    if not source.loss.known:
        return (*lines, loss_text(source.loss))
    lines += [f"loss: {loss_text(source.loss)}{loss_caveat}"] + [f"  {reason}" for reason in source.loss.why]
    if source.loss.kept_until:
        lines.append(f"  only {describe_kept_until(source.loss.kept_until)}")
    if source.loss.unproven:
        lines.append(f"unproven: {source.loss.unproven}")
    return tuple(lines)
