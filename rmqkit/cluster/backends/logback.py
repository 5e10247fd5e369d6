"""The log configuration of published jars: times in UTC, no secret keys, and important lines on standard output.

These are the edits of ``images/rocketmq/build/logs-utc-stdout.sh``, which explains them. Images are built without
Python, and Windows has no shell, so both exist; a test compares them.
"""

import re
from pathlib import Path
from typing import Final
from xml.etree import ElementTree as ET

_TIME: Final = "%d{yyyy-MM-dd HH:mm:ss.SSS,UTC}"
_MESSAGE: Final = '%replace(%m){"(plain acl conf data is :).*", "$1 ***"}%n'
_EVERYTHING: Final = "RMQKIT_STDOUT"
_WARNINGS: Final = "RMQKIT_STDOUT_WARN"
_IMPORTANT: Final = ("root", "RocketmqBroker", "RocketmqNamesrv", "RocketmqController")
_RECORDS: Final = "[Ww]ater[Mm]ark|Protection|Stats|Commercial|Traffic|Audit|opentelemetry|Pop$|ColdCtr|RebalanceLock"
_CHATTY: Final = {
    "broker": "io.openmessaging.storage.dledger.DLedgerEntryPusher",
    "namesrv": "RocketmqNamesrvWaterMark",
}


def edit_log_configuration(file: Path) -> None:
    """Edit one of RocketMQ's Logback files in place."""
    text = re.sub(r"%d\{[^}]*\}", _TIME, file.read_text(encoding="utf-8")).replace("%m%n", _MESSAGE)
    configuration = ET.fromstring(text)  # noqa: S314 - from an archive with a known checksum
    if file.name.startswith("rmq."):
        for logger in configuration.findall("logger"):
            for level in logger.findall("level[@value='INFO']"):
                logger.remove(level)
                logger.set("level", "INFO")
    if not re.search("tools|client", file.name):
        _log_to_console(configuration, chatty=[name for role, name in _CHATTY.items() if role in file.name])
    file.write_bytes(ET.tostring(configuration, encoding="utf-8"))


def _log_to_console(configuration: ET.Element, *, chatty: list[str]) -> None:
    root_file = configuration.findall("root/appender-ref")[-1:]
    for logger in configuration.findall("logger") + configuration.findall("root"):
        name = logger.get("name", "root")
        if logger.find("appender-ref[@ref='STDOUT']") is None and not re.search(_RECORDS, name):
            ET.SubElement(logger, "appender-ref", ref=_EVERYTHING if name in _IMPORTANT else _WARNINGS)
    for name in chatty:
        logger = ET.SubElement(configuration, "logger", name=name, additivity="false", level="INFO")
        logger.extend(root_file)
        ET.SubElement(logger, "appender-ref", ref=_WARNINGS)
    for name in (_WARNINGS, _EVERYTHING):
        appender = ET.Element("appender", {"name": name, "class": "ch.qos.logback.core.ConsoleAppender"})
        if name == _WARNINGS:
            threshold = ET.SubElement(appender, "filter", {"class": "ch.qos.logback.classic.filter.ThresholdFilter"})
            ET.SubElement(threshold, "level").text = "WARN"
        ET.SubElement(ET.SubElement(appender, "encoder"), "pattern").text = f"{_TIME} %p %t - {_MESSAGE}"
        configuration.insert(0, appender)
