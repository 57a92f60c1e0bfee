"""The alert rules and the metrics page, checked with Prometheus' promtool."""

from __future__ import annotations

import json
import re
import subprocess
from pathlib import Path

import pytest

from ottla.testing.broker import BrokerProcess
from tests.kit.operating import PATIENT, create, metrics_page
from tests.systems.servers import install, program

RULES = Path(__file__).parents[2] / "docs" / "alerts.yml"
FAULTS = {
    "OttlaNodeDown": ("up", "1 0x90"),
    "OttlaNoActiveController": ("ottla_active_controller", "1 0x90"),
    "OttlaOfflinePartitions": ("ottla_offline_partitions", "0 3x90"),
    "OttlaUnderMinIsr": ("ottla_under_min_isr_partitions", "0 3x90"),
    "OttlaUnderReplicated": ("ottla_under_replicated_partitions", "0 3x90"),
    "OttlaMirrorStalled": ("ottla_mirror_stalled_partitions", "0 3x90"),
    "OttlaUncleanElection": ("ottla_unclean_leader_elections_total", "0x55 1x35"),
    "OttlaIsrFlapping": ("ottla_isr_shrinks_total", "0+1x90"),
    "OttlaDiskFull": ("ottla_log_dir_full", "0 1x90"),
    "OttlaLogDirOffline": ("ottla_log_dir_offline", "0 1x90"),
    "OttlaDamagedRecords": ('ottla_storage_conditions{kind="corrupt"}', "0 1x90"),
    "OttlaRecordsRepaired": ('ottla_storage_conditions{kind="repaired"}', "0 1x90"),
    "OttlaRecordsSetAsideOrLost": ('ottla_storage_conditions{kind="set_aside"}', "0 1x90"),
    "OttlaHangingTransaction": ("ottla_partitions_with_late_transactions", "0 1x90"),
    "OttlaServerErrors": ("ottla_response_errors_total", "0+9x90"),
    "OttlaOpenFilesNearLimit": ("process_open_fds", "10 90x90"),
    "OttlaCertificateExpiresSoon": ("ottla_certificate_expiry_seconds", "9999999 99999x90"),
}
"""For each alert, a series that starts healthy and makes it fire within an hour."""


def labelled(series: str) -> str:
    name, _, own_labels = series.removesuffix("}").partition("{")
    labels = filter(None, (own_labels, 'job="ottla",instance="h1",error="KAFKA_STORAGE_ERROR"'))
    return f"{name}{{{','.join(labels)}}}"


@pytest.mark.systems
def test_promtool_accepts_the_page_and_each_alert_fires_only_on_its_fault(tmp_path: Path) -> None:
    install("prometheus")
    assert set(re.findall(r"alert: (\w+)", RULES.read_text())) == FAULTS.keys()
    cases = []
    for faulty in (None, *FAULTS):
        series = {
            name: values if alert == faulty else f"{re.split('[ x+]', values)[0]}x90"
            for alert, (name, values) in FAULTS.items()
        }
        series["process_max_fds"] = "100x90"
        firing = [{"labels": f'{{alertname="{faulty}"}}', "value": 1}] if faulty else []
        cases.append({
            "interval": "1m",
            "input_series": [{"series": labelled(n), "values": v} for n, v in series.items()],
            "promql_expr_test": [
                {"expr": 'count by (alertname) (ALERTS{alertstate="firing"})', "eval_time": "1h", "exp_samples": firing}
            ],
        })  # fmt: skip
    (tests := tmp_path / "tests.json").write_text(json.dumps({"rule_files": [str(RULES)], "tests": cases}))
    subprocess.run([program("promtool"), "check", "rules", RULES], check=True)
    subprocess.run([program("promtool"), "test", "rules", tests], check=True)
    with BrokerProcess(tmp_path / "data", settings=PATIENT) as node:
        create(node, "t", [1], [b"value"])
        subprocess.run([program("promtool"), "check", "metrics"], input=metrics_page(node), text=True, check=True)
