"""The column `region` of a recorded workload, which places the members that play its senders."""

import warnings
from collections.abc import Mapping, Sequence
from typing import Any, override

from msgspec.structs import asdict

from causalcast.simulation import InvalidModelError
from causalcast.simulation.model.network import Regions


class PinnedRegions(Regions, frozen=True):
    """Regions in which some members have a given place. The others fill the regions up to their shares."""

    pinned: tuple[tuple[int, str], ...] = ()
    """The number of each such member, and its region."""

    @classmethod
    def of(cls, regions: Regions, pinned: Mapping[int, str]) -> PinnedRegions:
        """Return `regions` with these members in place."""
        # Without a placement, a run would warn that the order of the rows decides which regions stay empty.
        fields: dict[str, Any] = asdict(regions) | {"placement": regions.placement or "in-order"}
        return cls(**fields, pinned=tuple(pinned.items()))

    @override
    def laid_out(self, count: int, seed: int = 0) -> list[str]:
        pinned = dict(self.pinned)
        others = self.places(seed, pinned.values())
        return [pinned.get(number) or next(others) for number in range(count)]


def checked_regions(column: Mapping[str, Sequence[str]], regions: Mapping[str, Any], file: str) -> tuple[str, ...]:
    """Return the region of each sender, given the values that its rows have. Raises `InvalidModelError`.

    `regions` is the table `run.network.regions`. A column that names none of the network's regions is about
    something else, so it places nobody.
    """
    named = {region for values in column.values() for region in values}
    names = list(map(str, given)) if isinstance(given := regions.get("names"), list | tuple) else []
    if not names or not named:
        return ()
    known = ", ".join(names)
    if named.isdisjoint(names):
        warnings.warn(f"{file}: the column region is ignored, since it names none of the regions {known}", stacklevel=1)
        return ()
    if (placement := regions.get("placement")) in ("blocks", "subtrees"):
        raise InvalidModelError(
            f'{file}: the column region and placement = "{placement}" both place the senders; remove one'
        )
    for sender, values in column.items():
        if unknown := [region for region in values if region not in names]:
            raise InvalidModelError(f"{file}: {sender} is in {unknown[0]!r}, which is no region; there are {known}")
        if len(values) > 1:
            raise InvalidModelError(f"{file}: {sender} is in {values[0]!r} and in {values[1]!r}; give it one region")
    return tuple(values[0] if values else "" for values in column.values())
