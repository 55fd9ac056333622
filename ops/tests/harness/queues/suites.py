"""The share consumer's tests of franz-go and librdkafka, unchanged. A test that skips itself counts as failed."""
import re
from concurrent.futures import ThreadPoolExecutor, wait

from .. import kafka
from ..check import require
from ..clients import home
from ..driver import ClientFailed, NotAvailable
from ..exactly_once.bed import Bed

# TestConsumeRegexShareSkipsInternal needs the topic __consumer_offsets, which Strandline does not have.
FRANZ_GO_TESTS = ["TestShareGroup", "TestShareGroupAckOnClose", "TestShareGroupETL", "TestShareGroupOffsetsAdmin"]
# The others use a mock, or are manual.
LIBRDKAFKA_TESTS = [f"{number:04}" for number in (*range(170, 182), 184, 185)]
# Flushes up to 15 000 records one by one within a fixed time, so it needs the machine for itself.
BUSY_TEST = "0174"
# This case of 0180 expects an idle connection, on which the client itself may send Metadata requests.
RACY_CASE = "test_share_consumer_fetch_conn_idle_after_drain"


def franz_go(bed: Bed) -> str:
    command = ["go", "test", "-count=1", "-v", "-vet=off", "-timeout=10m", f"-run=^({'|'.join(FRANZ_GO_TESTS)})$", "github.com/twmb/franz-go/pkg/kgo"]
    output = bed.run("franz-go", command, 900, cwd=home("go"), KGO_SEEDS=bed.cluster.bootstrap, KGO_TEST_RF="3", KGO_TEST_RECORDS=str(bed.records))
    passed = sorted(re.findall(r"--- PASS: (\w+) ", output))
    require(passed == FRANZ_GO_TESTS and "--- SKIP" not in output, f"passed: {passed}; skipped: {re.findall('--- SKIP: (.*) ', output)}")
    return f"{len(passed)} tests, with {bed.records} records"


def librdkafka(bed: Bed) -> str:
    """Runs the `test-runner` in a directory that the user names. The tests mostly wait, so they run side by side."""
    if (sources := bed.librdkafka) is None:
        raise NotAvailable("needs --librdkafka")
    settings = kafka.write_properties(bed.directory / "test.conf", {"metadata.broker.list": bed.cluster.bootstrap, "test.timeout.multiplier": 5})

    def run(test: str, attempts: int = 3) -> int:
        try:
            output = bed.run(test, [sources / "tests/test-runner", "-p1", "-L"], 2400, TESTS=test, TEST_KAFKA_VERSION=kafka.NEWEST,
                             RDKAFKA_TEST_CONF=str(settings), LD_LIBRARY_PATH=f"{sources}/src:{sources}/src-cpp")
        except ClientFailed:
            if attempts == 1 or not re.search(rf"{RACY_CASE}\(\) at .*\n.*counters", (bed.directory / f"{test}.txt").read_text(errors="replace")):
                raise
            bed.say(f"  {test} is repeated: {RACY_CASE} failed")
            return run(test, attempts - 1)
        require(re.search(rf"Test {test}_\w+ PASSED", output) and ": SKIP: " not in output, f"{test} skipped itself or a case")
        bed.say(f"  {test} passed")
        return output.count(": PASS (")
    with ThreadPoolExecutor(len(LIBRDKAFKA_TESTS)) as pool:
        runs = [pool.submit(run, test) for test in LIBRDKAFKA_TESTS if test != BUSY_TEST]
        wait(runs)
        runs.append(pool.submit(run, BUSY_TEST))
    failed = [str(each.exception()) for each in runs if each.exception()]
    require(not failed, "; ".join(failed))
    return f"{len(runs)} tests with {sum(each.result() for each in runs)} cases"
