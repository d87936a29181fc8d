"""The two sides of a split merge and lose nothing, whatever chain of replacements each side has gone through."""

from itertools import combinations, permutations

import pytest

from causalcast.protocols.tcb.state import backlog
from tests.effort import examples
from tests.protocols.tcb.fleet import Fleet


class Split(Fleet):
    """Four or six members on two sides. Any verdict of the judge of forks is a failure, as in every calm fleet."""

    def __init__(self, seed, say=lambda *_: None):
        names = "abcd" if seed % 3 else "abcdef"
        super().__init__("calm", seed, say, names)
        self.sides = [names[: len(names) // 2], names[len(names) // 2 :]]

    def converse(self, links, steps):
        """Members write, take events and get a few frames, so that each has another part of what was sent."""
        for _ in range(steps):
            sender, receiver = (self.at[site] for site in self.draw.sample(self.draw.choice(links), 2))
            if self.draw.random() < 0.3:
                self.write(sender)
            self.carry(sender, receiver, self.draw.choice((1, 2, None)))
            if self.draw.random() < 0.5:
                self.work(receiver)

    def settle(self, links):
        pairs = [(self.at[one], self.at[other]) for one, other in links]
        for _ in range(200):
            if not sum(self.carry(a, b) + self.carry(b, a) + self.work(a) + self.work(b) for a, b in pairs):
                return
        raise AssertionError("they never come to rest")

    def replace(self, site, side):
        """The member at `site` leaves or is killed, and starts again without its state."""
        links = list(combinations(side, 2))
        old = self.at[site]
        contact = self.at[self.draw.choice(side.replace(site, ""))]
        self.converse(links, self.draw.randrange(12))
        if self.draw.random() < 0.3:
            old.process.leave()
            self.settle(links)
        contact.process.suspect(old.name)
        self.admit(site, f"{site}+{self.tick()}", contact)
        self.settle(links)

    def offer(self, links):
        """Do what the fork detector does when a member answers that it does not know the caller."""
        for link in links:
            for one, other in permutations(map(self.at.get, link)):
                if one.name not in other.protocol.known:
                    one.protocol.introduce_to(other.name)

    def run(self, replaced_sides):
        self.converse(list(combinations(self.at, 2)), self.draw.randrange(20))
        for side in self.sides[:replaced_sides]:
            for site in self.draw.choices(side, k=self.draw.randint(2, 6)):
                self.replace(site, side)
        links = [link for side in self.sides for link in combinations(side, 2)]
        across = [link for link in combinations(self.at, 2) if link not in links]
        for link in self.draw.sample(across, len(across)):
            links.append(link)
            self.converse(links, self.draw.choice((0, 10, 60)))
            if self.draw.random() < 0.3:
                self.offer(links)
        written = {payload for machine in self.at.values() for payload in machine.data.values()}
        for _ in range(3):
            self.settle(links)
            self.offer(links)
        self.settle(links)
        for machine in self.at.values():
            assert machine.protocol.is_member, machine.protocol.refusal
            assert {machine.name, *machine.protocol.present()} == {each.name for each in self.at.values()}
            assert written <= set(machine.data.values())
            assert machine.protocol.standstill() is None
        for one, other in combinations(self.at.values(), 2):
            assert one.data == other.data
            self.compare(one, other)


@pytest.mark.sampled(2)
@pytest.mark.parametrize("replaced_sides", [1, 2])
@pytest.mark.parametrize("has_pages", [False, True])
def test_both_sides_merge_after_any_chain_of_replacements(has_pages, replaced_sides, limits):
    if has_pages:
        limits(backlog, PAGE_WEIGHT=2 * backlog.DOT_WEIGHT, MARKS=1, MARKS_WHILE_ABSENT=1)
        limits(SUPPLY_WEIGHT=2 * backlog.DOT_WEIGHT, PAGES_AT_ONCE=1)
    for seed in range(examples(gate=25, full=1000)):
        try:
            Split(seed).run(replaced_sides)
        except Exception as error:
            error.add_note(f"Split({seed}, print).run({replaced_sides})")
            raise
