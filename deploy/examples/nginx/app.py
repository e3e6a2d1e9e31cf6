"""A web service that knows nothing of Balsa. It takes its settings from the environment."""

import os
import signal
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

PORT = int(sys.argv[1])
BODY = f"{os.environ['GREETING']} from {PORT}\n".encode()
MAX_AGE = int(os.environ.get("MAX_AGE", "0"))


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Length", str(len(BODY)))
        self.send_header("Cache-Control", f"max-age={MAX_AGE}")
        self.end_headers()
        self.wfile.write(BODY)

    def log_request(self, code: object = None, size: object = None) -> None:
        pass


with ThreadingHTTPServer(("127.0.0.1", PORT), Handler) as server:
    # On a signal, stop accepting connections, and finish the open requests.
    server.daemon_threads = False
    for stop in (signal.SIGTERM, signal.SIGINT):
        signal.signal(stop, lambda *_: threading.Thread(target=server.shutdown).start())
    server.serve_forever()
