"""When the lists of two members make their groups foreign to each other, and for how long."""

from causalcast.protocols.deployments import FOREIGN_GRACE_S, MAX_ENTRIES, Deployment, ForeignAddresses


def digest(*entries):
    return Deployment(entries).digest


def test_a_list_that_is_too_long_has_no_digest_and_makes_nobody_foreign():
    entries = [f"host{number}:7400" for number in range(MAX_ENTRIES + 1)]
    assert Deployment(entries[:-1]).is_foreign_to(digest("other:7400"))
    member = Deployment(entries)
    member.add(digest("fellow:7400"))
    assert (member.digest, member.is_foreign_to(digest("other:7400"))) == (b"", False)


def test_a_joiner_belongs_only_to_the_deployment_that_it_has_entered():
    for own, contact, result in [("", "b", "b"), ("a", "b", "b"), ("ab", "bc", "ab"), ("a", "", "a")]:
        member = Deployment(own)
        member.enter(digest(*contact))
        assert member.digest == digest(*result)


def test_patience_counts_from_the_first_of_an_unbroken_row_of_sightings():
    listed = ForeignAddresses()

    def found(periods):
        return listed.found_at("a:7400", "why", (100 + periods) * FOREIGN_GRACE_S)

    assert [found(each) for each in (0, 0.5, 0.9, 1.1)] == [False, False, False, True]
    assert [found(each) for each in (2.2, 3, 3.3)] == [False, False, True]
    assert listed.reason(104 * FOREIGN_GRACE_S) == "why"
    listed.none_at("a:7400")
    assert not found(4)
    assert listed.reason(106 * FOREIGN_GRACE_S) == ""
