"""nginx in front of several gateways: it ends TLS, strips a prefix, and sends each request to the next gateway."""
from collections.abc import Sequence
from pathlib import Path

from ..clients import Ecosystem, home
from ..server import Server

NGINX = Ecosystem("nginx", [["./install"]])
# For a browser, this is another site than the provider, and than the listener of `strandline login`.
HOST = "127.0.0.3"
PREFIX = "/kafka/"


def start(directory: Path, certificates: Path, port: int, gateways: Sequence[str]) -> Server:
    """`certificates` has `proxy.pem` and `proxy.key`. The header `X-Gateway` of a response names the gateways that were tried."""
    temporary = "\n".join(f"{kind}_temp_path {directory}/nginx-{kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    servers = "\n".join(f"server {address} max_fails=0;" for address in gateways)
    configuration = directory / "nginx.conf"
    configuration.write_text(f"""
        daemon off;
        master_process off;
        pid {directory}/nginx.pid;
        events {{}}
        http {{
            access_log off;
            {temporary}
            upstream gateways {{
                {servers}
            }}
            server {{
                listen {HOST}:{port} ssl;
                ssl_certificate {certificates}/proxy.pem;
                ssl_certificate_key {certificates}/proxy.key;
                location {PREFIX} {{
                    proxy_pass http://gateways/;
                    proxy_set_header Host $http_host;
                    proxy_set_header X-Forwarded-For $remote_addr;
                    add_header X-Gateway $upstream_addr always;
                }}
            }}
        }}
    """)
    return Server([home("nginx") / "nginx", "-e", "stderr", "-p", directory, "-c", configuration], directory / "nginx.txt")
