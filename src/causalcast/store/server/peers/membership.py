"""This module says which other sites there are, and which of them can be reached."""

from causalcast import (
    Group,
    MembershipChanged,
)


class SiteMembership:
    """The other sites, by identity, as one incarnation of a site sees them."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self.silent: set[str] = set()
        """The sites that the group suspects of having failed. A link to such a site may still seem to be up."""
        self._has_others: bool | None = None
        """The result of `has_others`, which is kept between changes of the membership, since each XADD asks."""
        self._origins: list[str] | None = None
        """The other sites when all that had arrived was last applied. Of former sites, nothing more can come."""

    def follow(self, change: MembershipChanged) -> None:
        """Take a change that the group reports."""
        self._has_others = None
        self.silent = {*self.silent, *change.silent} - {*change.back, *change.left, *change.evicted}

    def others(self) -> list[str]:
        """Return the other sites."""
        own = self._group.identity
        return [each for each in self._group.members.names if each != own]

    def has_others(self) -> bool:
        """Return whether there is another site."""
        if self._has_others is None:
            self._has_others = bool(self.others())
        return self._has_others

    def connected(self) -> list[str]:
        """Return the other sites that can be reached."""
        return [each for each in self._group.connected() if each not in self.silent]

    def tick(self, others: list[str]) -> None:
        """Record the present `others`, unless batches of sites that have just gone may still wait to be applied."""
        if not self._group.untaken:
            self._origins = others

    def has_ended(self, site: str) -> bool:
        """Return whether a site is out of the group, and all batches of it that will ever come are applied."""
        return self._origins is not None and site not in self._origins and site not in self._group.members
