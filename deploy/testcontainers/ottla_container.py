"""Ottla for testcontainers-python. Copy this file into your project.

with OttlaContainer() as ottla:
    producer = Producer({"bootstrap.servers": ottla.get_bootstrap_server()})
"""

from typing import Self

from testcontainers.core.container import DockerContainer
from testcontainers.core.waiting_utils import wait_for_logs

PORT = 9092
ADDRESS_FILE = "/tmp/advertised"
# The broker must advertise the published port, which is known only after the container has started.
COMMAND = f"""
until [ -s {ADDRESS_FILE} ]; do sleep 0.05; done
export KAFKA_ADVERTISED_LISTENERS="PLAINTEXT://$(cat {ADDRESS_FILE})"
exec ottla serve --kafka-env
"""


class OttlaContainer(DockerContainer):
    """A single broker without a login. `with_env("KAFKA_NUM_PARTITIONS", "3")` configures it."""

    def __init__(self, image: str = "ottla") -> None:
        super().__init__(image)
        self.with_exposed_ports(PORT)
        self.with_env("KAFKA_LISTENERS", f"PLAINTEXT://0.0.0.0:{PORT}")
        self.with_command(["sh", "-c", COMMAND])

    def get_bootstrap_server(self) -> str:
        return f"{self.get_container_host_ip()}:{self.get_exposed_port(PORT)}"

    def start(self) -> Self:
        super().start()
        self.exec(["sh", "-c", f"echo {self.get_bootstrap_server()} > {ADDRESS_FILE}"])
        wait_for_logs(self, "listening on", timeout=60)
        return self
