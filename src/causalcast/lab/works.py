"""The published works that the protocols and the reference values come from."""

from typing import Final, NamedTuple


class Work(NamedTuple):
    """One thesis or paper."""

    key: str
    number: str
    """The work's value in the field `document` of a comparison."""
    cited_as: str
    systems: str
    authors: tuple[str, ...]
    title: str
    year: int
    venue: str = ""
    identifier: str = ""


WORKS: Final = (
    Work(
        key="dias2020",
        number="000",
        cited_as="Dias 2020",
        systems="CPTCast, PRC-broadcast",
        authors=("Paulo Henrique Branco Dias",),
        title="Tree-based Decentralized and Robust Causal Dissemination",
        year=2020,
        venue="MSc dissertation, NOVA University of Lisbon",
    ),
    Work(
        key="nedelec2018pc",
        number="001",
        cited_as="Nédelec 2018",
        systems="PC-broadcast",
        authors=("Brice Nédelec", "Pascal Molli", "Achour Mostéfaoui"),
        title="Breaking the Scalability Barrier of Causal Broadcast for Large and Dynamic Systems",
        year=2018,
        identifier="hal-01778901",
    ),
    Work(
        key="araujo2019",
        number="002",
        cited_as="de Araujo 2019",
        systems="VCube-PS, causal aggregation",
        authors=("João Paulo de Araujo",),
        title="A Communication-Efficient Causal Broadcast Publish/Subscribe System",
        year=2019,
        venue="PhD thesis, Sorbonne Université",
        identifier="NNT 2019SORUS081",
    ),
    Work(
        key="santos2019",
        number="003",
        cited_as="Santos 2019",
        systems="LoCaMu",
        authors=("Válter Emanuel Trecitano da Costa Santos",),
        title="Localized Reliable Causal Multicast",
        year=2019,
        venue="MSc dissertation, Instituto Superior Técnico",
    ),
    Work(
        key="younes2023",
        number="004",
        cited_as="Younes 2023",
        systems="TCB",
        authors=("Georges Younes",),
        title="Dynamic End-to-End Reliable Causal Delivery Middleware for Geo-Replicated Services",
        year=2023,
        venue="PhD thesis, Universidade do Minho",
    ),
)
