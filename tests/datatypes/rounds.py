"""A round of comparison between documents in memory."""

from causalcast.datatypes.comparing.digests import path_of


def one_round(network):
    network.exchange()
    comparisons = [member.document.comparison for member in network.members]
    comparisons[0].begin()
    while any(each.active for each in comparisons):
        for member in network.members:
            member.compare()
            network.exchange()
    return [{path_of(name) for names in each.differences.values() for name in names} for each in comparisons]
