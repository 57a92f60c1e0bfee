"""Tomcat, nginx and rsyslog for tests."""

from __future__ import annotations

import signal
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

from tests.systems.servers import JAVA, Server, classpath, free_port, install, program


class WebServer(Server):
    def get(self, path: str) -> int:
        """Returns the status. The path /fail makes the server log an error."""
        with closing(HTTPConnection("127.0.0.1", self.port, timeout=60)) as connection:
            connection.request("GET", path, headers={"User-Agent": 'a "quoted" browser'})
            return connection.getresponse().status


class Tomcat(WebServer):
    """Writes logs/catalina.log and logs/access.DATE.log, which it rotates when the formatted date changes."""

    def __init__(self, directory: Path, date_format: str = ".yyyy-MM-dd") -> None:
        port = free_port()
        super().__init__(
            directory, port, [*JAVA, "-cp", classpath("tomcat"), "Server", str(directory), str(port), date_format]
        )


class Nginx(WebServer):
    """Writes access.log and error.log."""

    def __init__(self, directory: Path) -> None:
        install("nginx")
        super().__init__(
            directory, free_port(), [program("nginx"), "-p", str(directory), "-c", "conf", "-e", "error.log"]
        )
        temporary = "".join(f"{name}_temp_path tmp;" for name in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
        (directory / "conf").write_text(
            f"daemon off; master_process off; pid pid; error_log error.log; events {{}}"
            f"http {{ {temporary} access_log access.log;"
            f"server {{ listen 127.0.0.1:{self.port}; location / {{ return 200; }} location /fail {{}} }} }}"
        )

    def reopen_logs(self) -> None:
        assert self._process is not None
        self._process.send_signal(signal.SIGUSR1)


class Rsyslog(Server):
    """Takes messages by TCP on its own port, and runs the actions on each."""

    def __init__(self, directory: Path, actions: str) -> None:
        install("rsyslog")
        super().__init__(directory, free_port(), [program("rsyslogd"), "-n", "-f", f"{directory}/conf", "-iNONE"])
        (directory / "conf").write_text(
            f'module(load="imtcp")\nruleset(name="out") {{ {actions} }}\n'
            f'input(type="imtcp" address="127.0.0.1" port="{self.port}" ruleset="out")\n'
        )
