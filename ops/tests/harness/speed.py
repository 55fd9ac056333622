"""Limits on speed. They hold only on a quiet machine, so `TEST_SPEED=reported` prints a miss without failing for it."""
import os

MODE = os.environ.get("TEST_SPEED", "judged")
if MODE not in ("judged", "reported"):
    raise SystemExit(f"TEST_SPEED must be `judged` or `reported`, not `{MODE}`")


def is_speed_judged() -> bool:
    return MODE == "judged"


def is_fast_enough(is_within_limit: bool, miss: str) -> bool:
    """Prints `miss` if the limit was missed, and returns whether the check may pass."""
    if is_within_limit:
        return True
    print(f"{'too slow' if is_speed_judged() else 'slow, which is not judged'}: {miss}", flush=True)
    return not is_speed_judged()
