"""Limits on speed, which hold only on a quiet machine. With `TEST_SPEED=reported`, a miss is only printed, and waits are longer."""
import os

MODE = os.environ.get("TEST_SPEED", "judged")
if MODE not in ("judged", "reported"):
    raise SystemExit(f"TEST_SPEED must be `judged` or `reported`, not `{MODE}`")

# How much slower a machine may be on which other steps run.
BUSY_FACTOR = 4
# Several timeouts of Kafka's protocol last five minutes. A client that needs one of them is stuck, and not slow.
BUSY_SECONDS_MAX = 240


def is_speed_judged() -> bool:
    return MODE == "judged"


def is_fast_enough(is_within_limit: bool, miss: str) -> bool:
    """Prints `miss` if the limit was missed, and returns whether the check may pass."""
    if is_within_limit:
        return True
    print(f"{'too slow' if is_speed_judged() else 'slow, which is not judged'}: {miss}", flush=True)
    return not is_speed_judged()


def patience(seconds: float) -> float:
    """The time to wait for something that takes less than `seconds` on a quiet machine. Only a hang takes longer."""
    if is_speed_judged() or seconds >= BUSY_SECONDS_MAX:
        return seconds
    return min(BUSY_FACTOR * seconds, BUSY_SECONDS_MAX)
