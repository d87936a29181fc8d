"""Whether the guessed mapping gives the findings of the true one.

These logs are our own, so this only shows a regression.

    python -m benchmarks.log_guesses [RUNS]

The runs are those of `queue_runs`. `wordings` has them logged in `FRESH_WORDINGS`, in plain files. `envelopes`
has one faulty run in each envelope, as text and as JSON. A guess is right if the verdict and all counts are the same.
"""

import json
import random
import sys
import tempfile
import uuid
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, NamedTuple

from benchmarks.log_envelopes import ENVELOPES, Files, Log, LoggedLine, plain, write_files
from benchmarks.queue_runs import FAULTS, MAPPING, PlantedRun, simulate
from benchmarks.report import Case, write
from causalcast.audit import InputUnusable, run_audit

_EVENTS: Final = ("published", "received", "acknowledged", "retried")
_NAMES: Final = ("ada", "ken", "eva", "linus", "grace", "noor", "mei", "olu")


class Wording(NamedTuple):
    """How a service logs. `line` is a format with `{said}`, and `sentences` has a format for each of `_EVENTS`.

    An event with an empty sentence is not logged. `noise` is about something else.
    """

    line: str
    sentences: tuple[str, str, str, str]
    noise: str = "GET /health 200 {ms}ms"


def _json(**fields: str) -> str:
    return "{" + json.dumps(fields) + "}"


KNOWN_WORDINGS: Final = {
    "plain": Wording(
        "{local} INFO {said}",
        ("Published order {n}", "Received order {n}", "Finished order {n} in {ms} ms", "Retrying order {n}"),
    ),
    "json": Wording(_json(ts="{iso}", msg="{said}", id="{uuid}"), ("sent", "received", "done", "retry"), "heartbeat"),
    "spring": Wording(
        "{iso}  INFO 1 --- [billing] [ntainer#0-{p}-C-1] c.e.shop.OrderListener : {said}",
        (
            "Dispatched invoice INV-{n} to partition {p}",
            "Working on invoice INV-{n} of {name}",
            "Invoice INV-{n} booked ({ms} ms)",
            "Invoice INV-{n} put back, ledger is locked",
        ),
        "[Consumer clientId=consumer-billing-{p}, groupId=billing] Node {ms} disconnected.",
    ),
    "german": Wording(
        "{local} [main] {said}",
        (
            "Auftrag {n} eingereiht",
            "Auftrag {n} angenommen",
            "Auftrag {n} erledigt nach {ms} ms",
            "Auftrag {n} zurückgestellt",
        ),
        "Verbindung geprüft, {ms} offen",
    ),
    "logfmt": Wording(
        "at={iso} level=info unit={pod} what={said} parcel={uuid} lane={p} owner={name}",
        ("intake", "scan", "shelved", "bounce"),
        "tick",
    ),
    "zap": Wording(
        '{iso}\tinfo\tworker/run.go:{p}1\t{said}\t{{"ref": "{hex}", "elapsed": 0.{ms}}}',
        ("submitted to broker", "claimed", "all good", "will try later"),
        "pool stats",
    ),
    "pino": Wording(
        '{{"level":30,"time":{millis},"pid":1,"hostname":"{pod}","reqId":"{random}","job":{{"ref":{n}}},"msg":"{said}"}}',
        ("job added", "job active", "job completed", "job delayed"),
        "request completed",
    ),
    "rails": Wording(
        "I, [{local} #7]  INFO -- : [Mailer] [{uuid}] {said}",
        (
            "Scheduled WelcomeMail for {name}",
            "Performing WelcomeMail for {name}",
            "Performed WelcomeMail in 0.{ms}ms",
            "Error performing WelcomeMail: Net::ReadTimeout",
        ),
        "Cache read",
    ),
    "one line": Wording("{local} | INFO | {said}", ("-> outbox #{n} ({name})", "", "<- stored #{n}", "")),
    "serilog": Wording(
        _json(**{"@t": "{iso}", "@m": "{said}", "MachineName": "{pod}"}),
        (
            "Raised PaymentDue {uuid}",
            "Consuming PaymentDue {uuid}",
            "Consuming PaymentDue {uuid} took {ms} ms",
            "Consuming PaymentDue {uuid} faulted",
        ),
    ),
    "spanish": Wording(
        _json(fecha="{iso}", paso="{said}", pedido="P{n}", cliente="{name}"),
        ("encolado", "recibido", "cobrado", "aplazado"),
        "latido",
    ),
    "dotted": Wording(
        _json(timestamp="{iso}", event="{said}", order_id="{hex}", trace_id="{random}"),
        ("order.placed", "invoice.begun", "invoice.sent", "invoice.postponed"),
        "db.ping",
    ),
}
"""The wordings on which the guess was built."""
FRESH_WORDINGS: Final = {
    "french": Wording(
        "[{local}] app.INFO: {said} [] []",
        (
            "Commande CMD{n} transmise pour {name}",
            "Prise en charge de la commande CMD{n}",
            "Facture émise pour la commande CMD{n} en {ms} ms",
            "Nouvel essai prévu pour CMD{n}",
        ),
        "Sonde de vie ok ({ms})",
    ),
    "klog": Wording(
        "I1114 {iso} 1 controller.go:{p}4] {said}",
        (
            '"Added to workqueue" item="default/pvc-{hex}"',
            '"Syncing" item="default/pvc-{hex}"',
            '"Synced" item="default/pvc-{hex}" duration="{ms}ms"',
            '"Conflict, will sync again" item="default/pvc-{hex}"',
        ),
        '"Watch renewed" resourceVersion={n}',
    ),
    "nest": Wording(
        "[Nest] 29  - {local}     LOG [VideoProcessor] {said}",
        (
            "Upload {uuid} accepted from {name}",
            "Transcoding {uuid} (preset {p})",
            "Video {uuid} is ready",
            "ffmpeg exited with code {p} for {uuid}",
        ),
    ),
    "ecs": Wording(
        '{{"@timestamp":"{iso}","log.level":"INFO","message":"{said}","labels":{{"shipment":"S{n}"}},"trace.id":"{hex}"}}',
        ("Shipment announced", "Printing label", "Label printed in {ms} ms", "Printer busy"),
        "Metrics flushed",
    ),
    "terse": Wording(
        "{iso} {said}", ("PUT {hex} {ms}", "RESERVE {hex}", "DELETE {hex}", "RELEASE {hex} 3"), "STATS {ms}"
    ),
    "states": Wording(
        _json(t="{iso}", node="{pod}", phase="{said}", ticket="{n}", shard="{p}"),
        ("NEW", "RUNNING", "OK", "WAITING"),
        "IDLE",
    ),
    "elixir": Wording(
        "{local} request_id={random} [info] {said}",
        (
            "Inserted job (id: {n}, worker: Shop.Mailer)",
            "Executing job (id: {n}, attempt: 1)",
            "Executed job (id: {n}) in {ms}ms",
            "Snoozed job (id: {n}) for 3s",
        ),
        "Sent 200 in {ms}ms",
    ),
    "sqs": Wording(
        "{iso} INFO {said}",
        (
            "SendMessage ok MessageId={uuid} user={name}",
            "",
            "DeleteMessage ok MessageId={uuid} after {ms} ms",
            "ChangeMessageVisibility MessageId={uuid} seconds=3",
        ),
        "ReceiveMessage returned 0 messages",
    ),
    "japanese": Wording(
        "{local} INFO {said}",
        (
            "注文 {n} を登録しました",
            "注文 {n} の処理を開始",
            "注文 {n} の処理が完了 {ms} ms",
            "注文 {n} を再試行します",
        ),
        "接続を確認 {ms}",
    ),
    "chatty": Wording(
        "{local} - shop.tasks - INFO - {said}",
        (
            "Customer {name} asked for report r{n}, handing it to the workers",
            "Looking at report r{n} for {name}",
            "Mailed report r{n} to {name}@example.org",
            "The mail server turned down report r{n}; later",
        ),
        "Customer {name} logged in with session {hex}",
    ),
}
"""Further wordings, which only this program tries."""


def worded(run: PlantedRun, wording: Wording) -> Log:
    """Return the lines of a run, with one of noise for every five events."""
    chance = random.Random(0)
    numbers: dict[str, int] = {}
    log = []
    for row in run.logs.to_pylist():
        number = numbers.setdefault(row["id"], len(numbers) + 1)
        sentences = [(wording.sentences[_EVENTS.index(row["event"])], number)]
        if chance.random() < 0.2:
            sentences.append((wording.noise, chance.randrange(10**6, 10**9)))
        for sentence, about in (each for each in sentences if each[0]):
            line = LoggedLine(row["process"], row["time"], "")
            own = uuid.UUID(int=random.Random(about).getrandbits(128))
            values: dict[str, Any] = {"n": about, "uuid": own, "hex": own.hex[:12], "name": _NAMES[about % len(_NAMES)]}
            values |= {"iso": line.iso, "local": line.iso[:-1].replace("T", " "), "millis": line.millis}
            values |= {"pod": line.pod, "p": row["partition"], "ms": chance.randrange(1, 400)}
            values["random"] = f"{chance.getrandbits(64):016x}"
            log.append(line._replace(text=wording.line.format(said=sentence.format(**values), **values)))
    return log


def outcome(run: PlantedRun, wording: Wording, envelope: Callable[[Log], Files] = plain) -> str:
    """Return `right`, or how the audit by the guess differs from that by the true mapping."""
    logged = {event: event for event, sentence in zip(_EVENTS, wording.sentences, strict=True) if sentence}
    truth = run_audit(run.logs, mapping=MAPPING | {"events": logged}, engine="local")
    with tempfile.TemporaryDirectory() as folder:
        try:
            result = run_audit(
                write_files(Path(folder), envelope(worded(run, wording))), mapping="guess", engine="local"
            )
        except InputUnusable:
            return "in_doubt"
    if (result.verdict, result.counts) == (truth.verdict, truth.counts):
        return "right"
    return {"pass": "wrong_pass", "inconclusive": "in_doubt", "fail": "wrong_findings"}[result.verdict]


def main() -> None:
    figures = {"wordings": Counter[str](), "envelopes": Counter[str]()}
    names = list(FRESH_WORDINGS)
    for seed in range(int(sys.argv[1]) if sys.argv[1:] else 5 * len(names)):
        name = names[seed % len(names)]
        turn = seed // len(names)
        found = outcome(simulate(seed, None if turn % 2 else FAULTS[seed % len(FAULTS)]), FRESH_WORDINGS[name])
        figures["wordings"].update(("runs", found))
        if found != "right":
            print(f"seed {seed}, {name}: {found}", file=sys.stderr)
    faulty = simulate(0, "burst")
    for name, envelope in ENVELOPES.items():
        for form in ("plain", "json"):
            found = outcome(faulty, KNOWN_WORDINGS[form], envelope)
            figures["envelopes"].update(("runs", found))
            if found != "right":
                print(f"{name}, {form}: {found}", file=sys.stderr)
    columns = ("runs", "right", "in_doubt", "wrong_findings", "wrong_pass")
    write("log_guesses", [Case(name, {each: counts[each] for each in columns}) for name, counts in figures.items()])


if __name__ == "__main__":
    main()
