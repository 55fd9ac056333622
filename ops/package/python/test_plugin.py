"""Tests of the installed wheel. ops/package/check runs them in a new environment."""
import multiprocessing
import socket
import sys
import time
from pathlib import Path

import pytest
from pytest_strandline import StrandlineError, program, start

pytest_plugins = ["pytester"]


def test_the_program_is_that_of_the_wheel():
    assert Path(program()).samefile(Path(sys.prefix, "bin/strandline"))


@pytest.mark.strandline("--nodes", 1, "--secure")
def test_commands_and_faults_reach_a_secured_cluster(strandline):
    strandline.run("topic", "create", "orders")
    strandline.run("produce", "orders", input="größer\n")
    assert strandline.run("consume", "orders", "--from", "earliest", "--exit-at-end") == "größer\n"
    assert strandline.fault("freeze", 1) == len(strandline.nodes) == 1


def test_failures_have_the_message_of_the_program(strandline_session):
    with pytest.raises(StrandlineError, match=r"ended with 3: .*missing"):
        strandline_session.run("topic", "describe", "missing")
    with pytest.raises(StrandlineError, match="explode"):
        strandline_session.fault("explode", 1)
    with pytest.raises(StrandlineError, match="--no-such-flag"), start("--no-such-flag"):
        pass
    with pytest.raises(StrandlineError, match="not ready within"), start(timeout=0):
        pass


def test_the_proxy_and_the_cluster_of_the_shell_are_not_used(strandline_session, monkeypatch, tmp_path):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{closed.getsockname()[1]}"
        monkeypatch.setenv("http_proxy", f"http://{address}")
        monkeypatch.setenv("no_proxy", "")
        monkeypatch.setenv("STRANDLINE_BOOTSTRAP", address)
        monkeypatch.setenv("STRANDLINE_CLIENT_CONFIG", str(tmp_path / "missing"))
        strandline_session.fault("heal")
        strandline_session.run("topic", "list")


def test_the_cluster_ends_although_a_forked_worker_is_left():
    worker = multiprocessing.get_context("fork").Process(target=time.sleep, args=[600], daemon=True)
    with start("--nodes", 1) as cluster:
        worker.start()
    assert worker.is_alive() and not cluster.data_dir.exists()
    worker.kill()


def test_a_failed_test_shows_the_log_of_each_node(pytester):
    pytester.makepyfile("""
        import pytest

        @pytest.mark.strandline("--nodes", 1)
        def test_fails(strandline):
            assert False
    """)
    result = pytester.runpytest_subprocess("--strict-markers")
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(["*log of Strandline node 1*", "*INFO*"])


def test_a_cluster_begins_with_the_file_of_the_configuration_or_of_the_mark(pytester):
    pytester.makeini("[pytest]\nstrandline_apply = shop.yaml")
    pytester.makefile(".yaml", shop="topics: [orders]", other="topics: [mail]")
    pytester.makepyfile("""
        import pytest

        @pytest.mark.strandline("--nodes", 1)
        def test_configuration(strandline):
            assert "orders" in strandline.run("topic", "list")

        @pytest.mark.strandline("--nodes", 1, "--apply", "other.yaml")
        def test_mark(strandline):
            assert "mail" in strandline.run("topic", "list")
    """)
    pytester.runpytest_subprocess().assert_outcomes(passed=2)
