"""Checks the table of JVM options against every Java on this machine. A JVM exits on an unknown option."""

from __future__ import annotations

import socket
import subprocess
from pathlib import Path

import pytest

from rmqkit.cluster.backends.compiler import compile_listen_on
from rmqkit.cluster.backends.java import LISTEN_ON, LISTEN_ON_OPENS, MAIN_CLASSES, jvm_options, pick_java, required_java
from rmqkit.cluster.backends.process import ProcessBackend
from rmqkit.cluster.spec.layout import TEST_JAVA_OPTS
from rmqkit.resources import images_dir


@pytest.mark.parametrize("role", MAIN_CLASSES)
def test_every_suitable_java_accepts_its_options_without_warnings(
    machine: ProcessBackend, tmp_path: Path, role: str
) -> None:
    (tmp_path / "logs").mkdir()
    required = required_java("4.9.8")
    javas = [java for java in machine.javas if not required.unsupported_reason(java)]
    assert javas, f"none of {machine.javas} runs {required.what}"
    for java in javas:
        chosen = jvm_options(role, major=java.major, heap=512, data=tmp_path, home=tmp_path)
        argv = [java.executable, *chosen, *TEST_JAVA_OPTS.split(), "-version"]
        done = subprocess.run(argv, capture_output=True, text=True, check=False)
        assert done.returncode == 0, f"{java}: {done.stderr}{done.stdout}"
        assert "warning" not in (done.stderr + done.stdout).lower(), java


SERVERS = """
import java.net.*;
import java.nio.channels.*;

public class Servers {
    public static void main(String[] arguments) throws Exception {
        for (String host : new String[] {"0.0.0.0", "127.0.0.2"}) {
            System.out.println(address(ServerSocketChannel.open().bind(new InetSocketAddress(host, 0))));
        }
        System.out.println(address(ServerSocketChannel.open().bind(new InetSocketAddress(0))));
        System.out.println(new ServerSocket(0).getInetAddress().getHostAddress());
    }

    static String address(ServerSocketChannel channel) throws Exception {
        return ((InetSocketAddress) channel.getLocalAddress()).getAddress().getHostAddress();
    }
}
"""


def test_every_suitable_java_listens_only_on_the_given_address(machine: ProcessBackend, tmp_path: Path) -> None:
    required = required_java("4.9.8")
    (tmp_path / "Servers.java").write_text(SERVERS)
    javac = pick_java(machine.javas, required, build=True).home / "bin" / "javac"
    subprocess.run([javac, "-source", "8", "-target", "8", "Servers.java"], cwd=tmp_path, check=True)
    for java in (java for java in machine.javas if not required.unsupported_reason(java)):
        opens = LISTEN_ON_OPENS if java.major > 8 else ()
        paths = f"{compile_listen_on(machine.cache, java)}:{tmp_path}"
        argv = [str(java.executable), *opens, "-cp", paths, LISTEN_ON, "127.0.0.1", "Servers"]
        done = subprocess.run(argv, capture_output=True, text=True, check=False)
        assert done.stdout.split() == ["127.0.0.1", "127.0.0.2", "127.0.0.1", "127.0.0.1"], f"{java}: {done.stderr}"


WRITER = """
import java.nio.channels.*;

public class Writer {
    public static void main(String[] arguments) throws Exception {
        Selector.open().close();
        ByteChannel peer = SocketChannel.open(new java.net.InetSocketAddress("127.0.0.1", Integer.getInteger("port")));
        peer.write(java.nio.ByteBuffer.allocate(64 << 20));
        peer.write(java.nio.ByteBuffer.allocate(1));
    }
}
"""


def test_every_suitable_java_gives_up_a_connection_that_takes_no_data(machine: ProcessBackend, tmp_path: Path) -> None:
    required = required_java("4.9.8")
    (tmp_path / "logs").mkdir()
    (tmp_path / "Writer.java").write_text(WRITER)
    javac = pick_java(machine.javas, required, build=True).home / "bin" / "javac"
    options = ["-XDignore.symbol.file", "-source", "8", "-target", "8", "-d", "."]
    source = images_dir() / "rocketmq/java/tcp_timeout/TcpTimeout.java"
    subprocess.run([javac, *options, "Writer.java", source], cwd=tmp_path, check=True)
    timeout = ["-Djava.nio.channels.spi.SelectorProvider=TcpTimeout", "-Drmqkit.tcpTimeoutMs=500"]
    for java in (java for java in machine.javas if not required.unsupported_reason(java)):
        chosen = jvm_options("broker", major=java.major, heap=512, data=tmp_path, home=tmp_path)
        with socket.create_server(("127.0.0.1", 0)) as server:
            argv = [str(java.executable), *chosen, *timeout, f"-Dport={server.getsockname()[1]}", "-cp", ".", "Writer"]
            done = subprocess.run(argv, cwd=tmp_path, capture_output=True, text=True, check=False, timeout=60)
        assert "timed out" in done.stderr, f"{java}: {done.stderr}"
