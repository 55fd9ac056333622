"""Driver of kcat: a process of it for each thing asked, and its output read."""
import json
import re
import subprocess
import sys
import threading

import driver

BOOTSTRAP = sys.argv[-1]
STRATEGIES = {"classic": "range", "cooperative": "cooperative-sticky"}
OWNED = re.compile(r"\[(\d+)\]")


def login():
    """Options with which kcat logs in, if the cluster wants it."""
    found = driver.LOGIN
    if not found:
        return []
    if "certificate" in found:
        settings = {"security.protocol": "SSL", "ssl.certificate.location": found["certificate"], "ssl.key.location": found["key"]}
    else:
        settings = {"security.protocol": "SASL_SSL", "sasl.mechanism": found["mechanism"],
                    "sasl.username": found.get("user"), "sasl.password": found.get("password")}
    settings["ssl.ca.location"] = found["ca"]
    return [word for name, value in settings.items() for word in ("-X", f"{name}={value}")]


LOGIN = login()


def kcat(*words, **more):
    return subprocess.Popen(["kcat", "-b", BOOTSTRAP, *LOGIN, *words], text=True, stderr=subprocess.PIPE, **more)


def version(_):
    out = subprocess.run(["kcat", "-V"], capture_output=True, text=True, check=True).stdout
    return {"version": re.search(r"Version (\S+)", out)[1] + f" (librdkafka {re.search('librdkafka ([0-9.]+)', out)[1]})"}


def produce(request):
    settings = ["-X", "acks=all", "-X", "linger.ms=5"]
    if request["idempotent"] is not None:
        settings += ["-X", f"enable.idempotence={str(request['idempotent']).lower()}"]
    if request["idempotent"] is False:
        settings += ["-X", "max.in.flight.requests.per.connection=1"]
    process = kcat("-P", "-t", request["topic"], "-K:", "-z", request["codec"], *settings, stdin=subprocess.PIPE)
    errors = driver.feed(process, request, 90)
    failed = [line for line in errors if "elivery failed" in line]
    return {"failed": len(failed) or (1 if process.returncode else 0), "why": (failed or errors or [""])[-1].strip()}


class Member:
    """`kcat -G`, which commits automatically every five seconds and when it ends."""

    def __init__(self, request):
        words = ["-X", "auto.offset.reset=earliest", "-X", "session.timeout.ms=10000", "-X", "heartbeat.interval.ms=1000",
                 "-X", "partition.assignment.strategy=" + STRATEGIES[request["protocol"]],
                 "-f", "%p %o %k %s\n", "-u"]
        if "limit" in request:
            words += ["-c", str(request["limit"])]
        self.process = kcat(*words, "-G", request["group"], request["topic"], *request.get("others", []), stdout=subprocess.PIPE)
        self.assigned, self.read, self.file = [], 0, open(request["file"], "w")
        self.threads = [threading.Thread(target=work, daemon=True) for work in (self.rows, self.events)]
        for thread in self.threads:
            thread.start()

    def rows(self):
        for line in self.process.stdout:
            self.file.write(line)
            self.file.flush()
            self.read += 1

    def events(self):
        for line in self.process.stderr:
            sys.stderr.write(line)
            if "rebalanced" not in line:
                continue
            told = {int(n) for n in OWNED.findall(line.rsplit(": ", 1)[1])}
            if "incremental assignment" in line:
                self.assigned = sorted(told | set(self.assigned))
            elif "revoke" in line:
                self.assigned = [n for n in self.assigned if n not in told]
            else:
                self.assigned = sorted(told)


member = None


def join(request):
    global member
    if request["protocol"] == "consumer":
        raise driver.NotAvailable("librdkafka 2.0 has no KIP-848")
    member = Member(request)
    return {}


def state(_):
    return {"assigned": member.assigned, "read": member.read, "failed": None}


def leave(_):
    if member.process.poll() is None:
        member.process.terminate()
    member.process.wait(30)
    for thread in member.threads:
        thread.join()
    return {"read": member.read}


def lookup(request):
    out = subprocess.run(["kcat", "-b", BOOTSTRAP, *LOGIN, "-L", "-J", "-t", request["topic"]], capture_output=True, text=True,
                         check=True).stdout
    partitions = [p["partition"] for p in json.loads(out)["topics"][0]["partitions"]]
    asked = [word for p in partitions for word in ("-t", f"{request['topic']}:{p}:{request['timestamp']}")]
    out = subprocess.run(["kcat", "-b", BOOTSTRAP, *LOGIN, "-Q", *asked], capture_output=True, text=True, check=True).stdout
    return {"offsets": {p: int(o) for p, o in re.findall(r"\[(\d+)\] offset (-?\d+)", out)}}


HANDLERS = {"version": version, "produce": produce, "join": join, "state": state, "leave": leave, "lookup": lookup}
driver.serve(HANDLERS.get)
if member is not None and member.process.poll() is None:
    member.process.kill()
