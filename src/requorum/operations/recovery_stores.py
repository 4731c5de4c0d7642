"""Choose the backup stores that a recovery reads."""

import os
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from requorum.base.errors import UsageError
from requorum.base.runtime.state import default_store_directory
from requorum.inventory.backups import Signing, StoreSettings, parse_store
from requorum.inventory.inventory import Inventory, other_clusters
from requorum.survey.evidence.store_search import StoreSearch

if TYPE_CHECKING:
    from requorum.survey.evidence.model import Survey


def search_for(inventory: Inventory, urls: Sequence[str]) -> StoreSearch:
    """Return the search of every known store. Invalid settings are reported in it, because they must not block."""
    from requorum.runs.state import journal as journals  # these are slow to import
    from requorum.runs.state import own_restores

    stores = known(inventory.backups.stores, urls, inventory.backups.signing)
    return StoreSearch(
        name=inventory.backup_name,
        stores=stores,
        rolled_back=tuple(own_restores.rolled_back_clusters(journals.every_run() if stores else ())),
        siblings=tuple(other.backup_name for other in other_clusters(inventory).values()),
        problem=inventory.backups.problem,
    )


def search_to_name(inventory: Inventory | None, urls: Sequence[str], cluster: str = "") -> StoreSearch:
    """Return where to look for a backup that the operator names. With ``urls``, no other store is read."""
    search = search_for(inventory, urls) if inventory else StoreSearch(name=cluster, stores=known((), urls))
    return replace(search, stores=named(search.stores, urls) or search.stores, automatic=False)


def note_skipped(survey: "Survey", inventory: Inventory) -> "Survey":
    """Record in a survey that it left out the stores, if there are any."""
    if survey.stores.searched or not (inventory.backups.problem or known(inventory.backups.stores, ())):
        return survey
    return replace(survey, stores=replace(survey.stores, skipped=True))


def known(
    configured: Sequence[StoreSettings], urls: Sequence[str], signing: Signing | None = None
) -> tuple[StoreSettings, ...]:
    """Return the stores in ``urls``, the ``configured`` ones, and the default directory if it exists."""
    default = [default_store()] if os.path.isdir(default_store().url) else []
    return _with_signing([*named(configured, urls), *configured, *default], configured, signing)


def named(
    configured: Sequence[StoreSettings], urls: Sequence[str], signing: Signing | None = None
) -> tuple[StoreSettings, ...]:
    """Return the stores in ``urls``, with the options of any that are ``configured``. Raises UsageError."""
    try:
        stores = [parse_store(url, Path.cwd()) for url in urls]
    except ValueError as err:
        raise UsageError(f"--store: {err}") from err
    by_url = {StoreSettings(url=store.url): store for store in reversed(configured)}
    policies = {os.path.realpath(it.url): it.keep for it in configured if it.keep and it.url.startswith("/")}

    def with_options(store: StoreSettings) -> StoreSettings:
        is_alias = policies and store.url.startswith("/")  # another path must not escape a directory's own policy
        return by_url.get(store) or replace(store, keep=policies.get(os.path.realpath(store.url)) if is_alias else None)

    return _with_signing([*map(with_options, stores)], configured, signing)


def _with_signing(
    stores: Sequence[StoreSettings], configured: Sequence[StoreSettings], signing: Signing | None
) -> tuple[StoreSettings, ...]:
    """A cluster's signers apply to every store, however it was named."""
    signing = signing or next((store.signing for store in configured if store.signing), None)
    return tuple(dict.fromkeys(replace(store, signing=signing) for store in stores))


def default_store(signing: Signing | None = None) -> StoreSettings:
    """Return the directory that backups go to if no store is configured."""
    return StoreSettings(url=str(default_store_directory()), signing=signing)
