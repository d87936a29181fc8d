"""Randomness as choices: the explorer follows each outcome of a discrete draw, and a schedule writes it down."""

import random
from collections.abc import Sequence
from typing import Final, override

MOST_OUTCOMES: Final = 720
"""Combinations of draws that are followed in one step: all orders of six."""


class Choices:
    """The outcomes of the discrete draws in one step of a process."""

    def __init__(self, given: Sequence[int] = (), *, branching: bool = False) -> None:
        self._given = given
        self._branching = branching
        """Whether draws beyond those given take their first outcome, rather than one from the seed."""
        self._sizes: list[int] = []
        self._combinations = 1
        self.made: list[int] = []

    def below(self, size: int) -> int | None:
        """The next outcome, from 0 to `size` - 1; `None` if it is left to the seed."""
        position = len(self.made)
        self._combinations = min(self._combinations * size, MOST_OUTCOMES + 1)
        # A protocol that draws until it likes the outcome must get another one at last.
        bounded = self._combinations <= MOST_OUTCOMES
        if position >= len(self._given) and not (self._branching and bounded):
            return None
        self._sizes.append(size)
        self.made.append(self._given[position] % size if position < len(self._given) else 0)
        return self.made[-1]

    def following(self) -> tuple[int, ...] | None:
        """The beginning of the next combination, depth first; `None` after the last."""
        for position in reversed(range(len(self.made))):
            if self.made[position] + 1 < self._sizes[position]:
                return (*self.made[:position], self.made[position] + 1)
        return None


class Draws(random.Random):
    """A source that gives what `random.Random` gives, but for the discrete draws that its `choices` decide."""

    choices_made: Choices | None = None
    seeded = False
    """Whether any outcome came from the seed."""

    @override
    def random(self) -> float:
        self.seeded = True
        return super().random()

    @override
    def getrandbits(self, k: int, /) -> int:
        self.seeded = True
        return super().getrandbits(k)

    def _randbelow(self, size: int) -> int:
        """The one draw under `randrange`, `randint`, `choice`, `sample` and `shuffle`."""
        outcome = None if self.choices_made is None else self.choices_made.below(size)
        while outcome is None or outcome >= size:
            outcome = self.getrandbits(size.bit_length())
        return outcome
