#!/usr/bin/env bash
# Runs the SDK's examples (client/examples) against a running cluster and checks what they print. The argument is the
# directory of the built examples, by default target/release/examples; STRANDLINE_BOOTSTRAP names a broker, by default
# 127.0.0.1:7070. Build them with `cargo build --release -p strandline-client --all-features --examples`.
set -euo pipefail

directory=${1:-target/release/examples}

check() { # example, then a regular expression for each line that it must print
    local name=$1 output
    shift
    printf '\n==> %s\n' "$name"
    if ! output=$(timeout 60 "$directory/$name" 2>&1); then
        printf '%s\n' "$output"
        echo "examples: $name failed, or took longer than 60 s" >&2
        exit 1
    fi
    printf '%s\n' "$output"
    for line in "$@"; do
        if ! grep -qE "^$line\$" <<< "$output"; then
            echo "examples: $name did not print a line like: $line" >&2
            exit 1
        fi
    done
}

check producer \
    '1000 records written, 0 failed, 0 unknown' \
    'one more is in partition [0-2] at offset [0-9]+'
check consumer_group \
    'assigned: \[example-payments-0, .*\]' \
    '200 records processed and committed'
check idempotency_keys \
    'first attempt: offset [0-9]+, deduplicated: false' \
    'second attempt: offset [0-9]+, deduplicated: true'
check exactly_once \
    '1000 records copied exactly once'
check administration \
    'cluster .+ has [0-9]+ brokers' \
    'created example-admin-[0-9]+: 2 partitions, [0-9]+ replicas' \
    'retention.ms = 86400000' \
    'partition 3: leader .*' \
    'deleted example-admin-[0-9]+'
check replay_by_time \
    'offset 4: reading of 5 minutes ago' \
    '6 records replayed'
check typed_records \
    'the order takes 10 bytes' \
    'order 7: 1 x tea'
echo
echo "all examples did what they should"
