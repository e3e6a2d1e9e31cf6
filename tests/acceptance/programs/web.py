"""A WSGI application whose slow request depends on a helper process."""

import pathlib
import subprocess


def app(environ, start_response):
    status = "200 OK"
    if environ["PATH_INFO"] == "/slow":
        pathlib.Path("begun").touch()
        if subprocess.run(["sleep", "3"], check=False).returncode != 0:
            status = "500 Killed"
    start_response(status, [("Content-Length", "0")])
    return []
