"""Select clusters by name, and by label with kubectl's selector syntax."""

from collections.abc import Sequence

from requorum.base.errors import UsageError
from requorum.base.user_input import label_selectors
from requorum.features.fleet.model import Cluster, Fleet
from requorum.inventory.fields import choices_hint


def select(fleet: Fleet, selectors: Sequence[str], names: Sequence[str]) -> tuple[Cluster, ...]:
    """Return the clusters that match every selector, in priority order. If there are ``names``, return only those.

    Raises UsageError if a selector is invalid, nothing matches, or a named cluster is unknown or does not match.
    """
    requirements = label_selectors.parse(selectors)
    known = {cluster.name: cluster for cluster in fleet.clusters}
    matching = {name for name, cluster in known.items() if all(rule.matches(cluster.labels) for rule in requirements)}
    shown = ",".join(selectors)[:200]
    for name in names:
        if name not in known:
            raise UsageError(f"{fleet.path}: no cluster is named {name[:200]!r}", hint=choices_hint(name, known))
        if name not in matching:
            raise UsageError(f"cluster {name!r} does not match {shown!r}", hint="remove the name or the selector")
    if not matching:
        labels = sorted({f"{key}={value}" for cluster in fleet.clusters for key, value in cluster.labels.items()})
        raise UsageError(
            f"{fleet.path}: no cluster matches {shown!r}",
            hint=_no_match_hint(requirements, labels, shown),
        )
    selected = set(names) or matching
    return tuple(cluster for cluster in fleet.clusters if cluster.name in selected)


def _no_match_hint(requirements: Sequence[label_selectors.Requirement], labels: Sequence[str], selector: str) -> str:
    if not labels:
        return "no cluster has labels; add them to the fleet file, as in `labels: {site: berlin}`"
    if len(requirements) > 1:
        return (
            f"a cluster must meet every condition, so use 'KEY in (A,B)' for alternatives; {choices_hint('', labels)}"
        )
    return choices_hint(selector, labels)
