"""Writes `messages.csv`, 16 s of a made-up team chat, in the form in which an experiment takes a recording.

Twelve people in three regions write in two channels each, of ten. A channel's popularity follows Zipf's law, and a
third of the messages answer a recent one of their channel.
"""

import csv
import random
import sys
from pathlib import Path

PEOPLE = [f"user{number}" for number in range(1, 13)]
REGIONS = dict(zip(PEOPLE, ["europe", "america", "asia"] * 4, strict=True))
CHANNELS = [f"channel{rank}" for rank in range(1, 11)]
WEIGHTS = [1 / rank for rank in range(1, 11)]
SECONDS = 16
PER_SECOND = 20


def channels_of_one(draw: random.Random) -> list[str]:
    chosen: dict[str, None] = {}
    while len(chosen) < 2:
        chosen[draw.choices(CHANNELS, WEIGHTS)[0]] = None
    return list(chosen)


def messages(draw: random.Random) -> list[tuple[int, str, str, int, str, int | None]]:
    channels = {person: channels_of_one(draw) for person in PEOPLE}
    latest: dict[str, int] = {}
    rows: list[tuple[int, str, str, int, str, int | None]] = []
    time = 0.0
    while time < SECONDS:
        sender = draw.choice(PEOPLE)
        (topic,) = draw.choices(channels[sender], [WEIGHTS[CHANNELS.index(each)] for each in channels[sender]])
        after = latest.get(topic) if draw.random() < 1 / 3 else None
        latest[topic] = len(rows) + 1
        rows.append((len(rows) + 1, f"{time:.4f}", sender, round(draw.lognormvariate(7, 1)), topic, after))
        time += draw.expovariate(PER_SECOND)
    return rows


if __name__ == "__main__":
    file = Path(sys.argv[1]) if len(sys.argv) > 1 else Path(__file__).with_name("messages.csv")
    with file.open("w", encoding="utf-8", newline="") as out:
        writer = csv.writer(out, lineterminator="\n")
        writer.writerow(["id", "time", "sender", "bytes", "topic", "after", "region"])
        writer.writerows((*row, REGIONS[row[2]]) for row in messages(random.Random(1)))
