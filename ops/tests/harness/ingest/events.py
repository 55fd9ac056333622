"""The events of a run and the expected aggregates. Both are derived from a seed and the number of the event, independently of how
the pipeline works: sums are computed in integer hundredths."""
from collections import defaultdict
from decimal import Decimal

CLIENTS = [f"client-{n:02}" for n in range(50)]
METRICS = ["purchase", "refund", "view", "click", "signup", "login", "payment", "transfer"]
# 2026-01-01T00:00:00Z, and thirty days in milliseconds.
EPOCH_MS = 1_767_225_600_000
SPAN_MS = 30 * 86_400_000
MASK = (1 << 64) - 1
# One in this many events has an invalid amount.
REJECTED_IN = 100
# Unless the run is plain: the tenants, the rules of the cluster, and the share of events that do not match its schema.
TENANTS = ["default", "acme", "globex", "initech"]
RULES = {
    "tenants": {"field": "org"},
    "schemas": [{"schema": {"type": "object", "properties": {"channel": {"enum": ["web", "app"]}}, "required": ["channel"]}}],
}
MISMATCH_IN = 200


def mix(number):
    """Hashes a number with splitmix64."""
    number = (number + 0x9E3779B97F4A7C15) & MASK
    number = ((number ^ (number >> 30)) * 0xBF58476D1CE4E5B9) & MASK
    number = ((number ^ (number >> 27)) * 0x94D049BB133111EB) & MASK
    return number ^ (number >> 31)


class Events:
    def __init__(self, seed, is_plain):
        self.salt, self.is_plain = mix(seed), is_plain
        self.tenants = TENANTS[:1] if is_plain else TENANTS

    def tenant(self, number):
        return self.tenants[number % len(self.tenants)]

    def marked(self, text, number, channel="web"):
        """Adds the members that the rules need to the JSON of an event."""
        if self.is_plain:
            return text
        tenant = self.tenant(number)
        org = "" if tenant == "default" else f'"org":"{tenant}",'
        return f'{{{org}"channel":"{channel}",{text[1:]}'

    def canonical(self, number):
        """Returns client and metric (as indexes of the lists above), amount in hundredths, and time in milliseconds."""
        # Each event is sent for two tenants, and must count for both.
        drawn = mix(self.salt ^ (number if self.is_plain else number // 2))
        again = mix(drawn)
        return drawn % len(CLIENTS), (drawn >> 16) % len(METRICS), again % 2_000_000 - 500_000, EPOCH_MS + (again >> 24) % SPAN_MS

    def rejection(self, number):
        """Returns the reason for which the event is rejected, or None."""
        drawn = mix(self.salt ^ number ^ 0xBAD)
        if drawn % REJECTED_IN == 0:
            return "invalid_amount"
        return "schema_mismatch" if not self.is_plain and (drawn >> 32) % MISMATCH_IN == 0 else None

    def text(self, number, form):
        """Returns the event as JSON. `form` selects field names, nesting and spelling, but does not change the event."""
        match self.rejection(number):
            case None:
                return self.marked(self._valid(number, form), number)
            # A rejected event is identified by its bytes, so it has only one form.
            case "invalid_amount":
                return self.marked(f'{{"clientId":"{CLIENTS[number % len(CLIENTS)]}","count":"many","number":{number}}}', number)
            case _:
                return self.marked(f'{{"number":{number},{self._valid(number, 1)[1:]}', number, "fax")

    def failing(self, number):
        """Returns one of the events for which a failure of the store is simulated."""
        payload = f'{{"metric":"purchase","amount":7,"timestamp":{EPOCH_MS + number}}}'
        return self.marked(f'{{"source":"failing-{number % 3}","number":{number},"payload":{payload}}}', number)

    def _valid(self, number, form):
        client, metric, hundredths, ms = self.canonical(number)
        client, metric, amount = CLIENTS[client], METRICS[metric], spelled(hundredths)
        match form % 4:
            case 0:
                return f'{{"source":"{client}","payload":{{"metric":"{metric}","amount":"{amount}","timestamp":"{iso(ms)}"}}}}'
            case 1:
                return f'{{"client_id":"{client}","event_type":"{metric}","value":{amount},"date":"{iso(ms)}"}}'
            case 2:
                return f'{{"origin":"{client}","name":"{metric}","price":"{amount}","ts":{ms}}}'
            case _:
                return f'{{"payload":{{"type":"{metric}","total":{amount},"createdAt":{ms}}},"clientId":"{client}"}}'


def spelled(hundredths):
    sign, rest = ("-", -hundredths) if hundredths < 0 else ("", hundredths)
    whole, part = divmod(rest, 100)
    return f"{sign}{whole}.{part:02}" if part else f"{sign}{whole}"


def iso(ms):
    """Formats a time in January 2026."""
    days, rest = divmod(ms - EPOCH_MS, 86_400_000)
    hours, rest = divmod(rest, 3_600_000)
    minutes, rest = divmod(rest, 60_000)
    seconds, rest = divmod(rest, 1_000)
    return f"2026-01-{days + 1:02}T{hours:02}:{minutes:02}:{seconds:02}.{rest:03}Z"


class Truth:
    """The expected aggregates of one tenant, in which each distinct event counts once, and its rejected events with their reasons."""

    def __init__(self, events, count, tenant):
        self.tenant = tenant
        numbers = range(events.tenants.index(tenant), count, len(events.tenants))
        self.rejected = {number: reason for number in numbers if (reason := events.rejection(number))}
        self.distinct = {events.canonical(number) for number in numbers if number not in self.rejected}

    def aggregates(self, begin_ms=EPOCH_MS, end_ms=EPOCH_MS + SPAN_MS):
        """Returns (client, metric) → (count, sum, min, max) of the events in this period, both ends included."""
        found: defaultdict[tuple[str, str], list] = defaultdict(lambda: [0, 0, None, None])
        for client, metric, hundredths, ms in self.distinct:
            if begin_ms <= ms <= end_ms:
                row = found[(CLIENTS[client], METRICS[metric])]
                row[0] += 1
                row[1] += hundredths
                row[2] = hundredths if row[2] is None else min(row[2], hundredths)
                row[3] = hundredths if row[3] is None else max(row[3], hundredths)
        return {key: (count, *(Decimal(value) / 100 for value in rest)) for key, (count, *rest) in found.items()}
