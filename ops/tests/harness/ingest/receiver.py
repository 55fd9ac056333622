"""A receiver of webhooks in a process of its own, so that it can be killed. It verifies each signature as the Standard Webhooks
specification says, and writes a message to its journal before it answers."""
import base64
import hashlib
import hmac
import json
import os
import socket
import subprocess
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count
from pathlib import Path

# Largest difference between the timestamp of a message and the clock, in seconds.
TOLERANCE_S = 300
# With faults, one in this many calls is answered with 500.
REFUSED_IN = 50


class Receiver:
    """Starts, kills and reads the receiver."""

    def __init__(self, directory, has_faults):
        self.secret = "whsec_" + base64.b64encode(os.urandom(32)).decode()
        self.journal, self.has_faults = Path(directory) / "receiver.jsonl", has_faults
        self.journal.touch()
        # This socket never listens. It keeps the port while the receiver is dead, so that no other program gets the calls.
        self.reserved = socket.socket()
        self.reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        self.reserved.bind(("127.0.0.1", 0))
        self.port = self.reserved.getsockname()[1]
        self.restart = None

    def __enter__(self):
        self._start()
        return self

    def __exit__(self, *_):
        self.wait_until_back()
        self._kill()
        self.reserved.close()

    def _start(self):
        command = [sys.executable, __file__, str(self.port), str(self.journal), str(REFUSED_IN if self.has_faults else 0)]
        self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, env={**os.environ, "WEBHOOK_SECRET": self.secret})

    def _kill(self):
        self.process.kill()
        self.process.wait()

    def wait_until_back(self):
        if self.restart:
            self.restart.join()

    def fail(self, seconds):
        """Kills the receiver, starts it again after `seconds` in the background, and returns a description."""
        self.wait_until_back()
        self._kill()
        self.restart = threading.Timer(seconds, self._start)
        self.restart.start()
        return f"the receiver of the webhook was killed, and restarts after {seconds} s"

    def calls(self):
        """Returns the accepted calls as dicts of `id` and `body`. One with a wrong signature has no body."""
        calls = []
        for line in self.journal.read_bytes().splitlines():
            try:
                calls.append(json.loads(line))
            except ValueError:
                # The receiver was killed while it wrote this line, and did not answer.
                continue
        return calls


def is_signed(secret, headers, body):
    timestamp = headers.get("webhook-timestamp", "")
    if not timestamp.isdigit() or abs(time.time() - int(timestamp)) > TOLERANCE_S:
        return False
    signed = f"{headers.get('webhook-id')}.{timestamp}.".encode() + body
    digest = hmac.digest(base64.b64decode(secret.removeprefix("whsec_")), signed, hashlib.sha256)
    wanted = "v1," + base64.b64encode(digest).decode()
    return any(hmac.compare_digest(wanted, found) for found in headers.get("webhook-signature", "").split(" "))


def serve(port, journal_path, refused_in):
    secret, numbers = os.environ["WEBHOOK_SECRET"], count(1)
    journal = os.open(journal_path, os.O_WRONLY | os.O_APPEND)
    os.write(journal, b"\n")

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_POST(self):
            length = int(self.headers["content-length"])
            body, call = self.rfile.read(length), {"id": self.headers.get("webhook-id")}
            if len(body) < length:
                # The gateway was killed.
                self.close_connection = True
                return
            if not is_signed(secret, self.headers, body):
                status = 401
            elif refused_in and next(numbers) % refused_in == 0:
                status = 500
            else:
                status, call["body"] = 200, json.loads(body)
            if status != 500:
                os.write(journal, json.dumps(call).encode() + b"\n")
            self.wfile.write(f"HTTP/1.1 {status} Status\r\ncontent-length: 0\r\n\r\n".encode())

    class Server(ThreadingHTTPServer):
        allow_reuse_port = True
        request_queue_size = 64

        def handle_error(self, request, client_address):
            if not isinstance(sys.exc_info()[1], ConnectionError):
                super().handle_error(request, client_address)

    Server(("127.0.0.1", port), Handler).serve_forever()


if __name__ == "__main__":
    serve(int(sys.argv[1]), sys.argv[2], int(sys.argv[3]))
