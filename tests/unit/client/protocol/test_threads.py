"""The thread dumps of the Java client."""

import pytest

from rmqkit.client.protocol.threads import HANDLES_MESSAGE, HANDLES_REQUEST, USES_DATABASE, threads_in

FRAMES = """\
java.base@17.0.15/sun.nio.ch.Net.poll(Native Method)
app//com.mysql.cj.NativeSession.execSQL(NativeSession.java:657)
org.apache.ibatis.binding.MapperProxy.invoke(MapperProxy.java:86)
jdk.proxy2/jdk.proxy2.$Proxy71.charge(Unknown Source)
app//sunshine.Accounts.charge(Accounts.java:12)
app//sunshine.Accounts.charge(Accounts.java:7)
app//sunshine.Accounts$$Lambda$9/0x0000000800c0b000.run(Unknown Source)
sunshine.Accounts$$SpringCGLIB$$0.charge(<generated>)
sunshine.Billing.post(Billing.java:38)
sunshine.Billing.post(Billing.java:10)
jakarta.servlet.http.HttpServlet.service(HttpServlet.java:590)
sunshine.Login.doFilter(Login.java:20)
""".splitlines()


@pytest.mark.parametrize(("name", "newline"), [("main", "\n"), ("a long name/" * 5 + "x", "\r\n")])
def test_only_the_lines_of_the_service_are_shown(name: str, newline: str) -> None:
    dump = "".join(f"{name:40}{line}{newline}" for line in ["TID: 7 STATE: RUNNABLE", *FRAMES]) + "\n"
    (thread,) = threads_in(dump)
    assert thread.source_lines() == ["Accounts.java:12", "Accounts.java:7", "Billing.java:38"]
    assert list(map(thread.does, [HANDLES_REQUEST, USES_DATABASE, HANDLES_MESSAGE])) == [True, True, False]
