"""The transactional tests of franz-go, kafka-python and librdkafka, unchanged. A test that skips itself counts as failed."""
import re

from .. import check
from ..clients import home
from ..driver import ClientFailed, NotAvailable
from .bed import Bed

# The suites choose their requests and their expectations by the broker's version.
KAFKA_VERSION = "4.1.0"
LIBRDKAFKA_TESTS = ["0098_consumer_txn", "0103_transactions", "0129_fetch_aborted_msgs", "0137_barrier_batch_consume"]


def franz_go(bed: Bed, chaos: bool = False) -> str:
    """TestTxnEtl. With `chaos`, the client closes each connection after about a second."""
    command = ["go", "test", "-count=1", "-v", "-vet=off", "-timeout=20m", "-run=^TestTxnEtl$", "github.com/twmb/franz-go/pkg/kgo"]
    output = bed.run("franz-go", command, 1500, cwd=home("go"), KGO_SEEDS=bed.cluster.bootstrap, KGO_TEST_RECORDS=str(bed.records),
                     KGO_TEST_CHAOS=str(int(chaos)))
    passed = re.findall(r"--- PASS: TestTxnEtl/", output)
    check.require(passed and "--- SKIP" not in output, f"skipped: {re.findall('--- SKIP: (.*) ', output)}")
    return f"{len(passed)} chains of {bed.records} records"


def kafka_python(bed: Bed) -> str:
    # The tests rely on their own broker's default of four partitions.
    bed.topics("transactional_test_topic", partitions=4)
    folder = home("kafka-python-tests")
    output = bed.run("kafka-python", [folder / "venv/bin/python", "-m", "pytest", "--timeout=120", "-k", "transactional", "test/integration"],
                     600, cwd=folder, KAFKA_ROOT=str(bed.directory), KAFKA_VERSION=KAFKA_VERSION,
                     KAFKA_URI=f"kafka://{bed.cluster.bootstrap.split(',')[0]}")
    result = output.splitlines()[-1].strip("= ")
    check.require("passed" in result and "skipped" not in result, result)
    return result.split(",")[0]


def librdkafka(bed: Bed) -> str:
    """Runs the `test-runner` in a directory that the user names. 0098 also starts a Java producer, through a Kafka installation."""
    if bed.librdkafka is None:
        raise NotAvailable("needs --librdkafka")
    settings, kafka = bed.directory / "test.conf", bed.directory / "kafka"
    settings.write_text(f"metadata.broker.list={bed.cluster.bootstrap}\ntest.timeout.multiplier=3\n")
    (kafka / "bin").mkdir(parents=True)
    (kafka / "libs").symlink_to(home("java") / "target/jars")
    starter = kafka / "bin/kafka-run-class.sh"
    starter.write_text(f'#!/bin/sh\nexec java -XX:TieredStopAtLevel=1 -cp "$CLASSPATH:{home("java")}/target/classes:{kafka}/libs/*" "$@"\n')
    starter.chmod(0o755)
    failed = []
    for test in LIBRDKAFKA_TESTS:
        try:
            output = bed.run(test, ["./test-runner", "-p1", "-L"], 900, cwd=bed.librdkafka / "tests",
                             TESTS=test[:4], TEST_KAFKA_VERSION=KAFKA_VERSION, RDKAFKA_TEST_CONF=str(settings), KAFKA_PATH=str(kafka),
                             LD_LIBRARY_PATH=f"{bed.librdkafka}/src:{bed.librdkafka}/src-cpp")
            check.require(f"Test {test} PASSED" in output, f"{test} skipped itself")
            bed.say(f"  {test} passed")
        except ClientFailed as error:
            failed.append(str(error))
    check.require(not failed, "; ".join(failed))
    return ", ".join(test[:4] for test in LIBRDKAFKA_TESTS)
