"""Types into the shell of `streamgauge sql`. Arguments: the program, the broker and a topic."""

import os
import pty
import select
import sys
from pathlib import Path

program, bootstrap, topic = sys.argv[1:]


def session(steps):
    """Each step is the keys to type, and the text to wait for."""
    pid, terminal = pty.fork()
    if pid == 0:
        environment = {"TERM": "xterm", "XDG_STATE_HOME": str(Path.cwd())}
        os.execve(program, [program, "sql", "-b", bootstrap], environment)
    seen = b""
    for keys, expected in [("", "sql> "), *steps]:
        os.write(terminal, keys.encode())
        while expected.encode() not in seen:
            assert select.select([terminal], [], [], 60)[0], f"no {expected!r} in {seen!r}"
            seen += os.read(terminal, 4096)
        seen = seen.split(expected.encode(), 1)[1]
    os.write(terminal, b"\x04")
    assert os.waitpid(pid, 0)[1] == 0


PROMPT = ("", "sql> ")
session(
    [
        ("SELECT nope(id) FROM orders;\r", "sql:1:8"),
        PROMPT,
        (f"describe {topic}\r", "The event time seems to be time, in s."),
        PROMPT,
        (f"SELECT count(*) FROM {topic[:2]}\t", topic[2:]),
        ("\rWHERE sh\t", "op"),
        (" = 'a';\r", "count\r\n10\r\n"),
        PROMPT,
    ]
)
session([("\x1b[A\r", "count\r\n10\r\n"), PROMPT])
session(
    [
        ("SET TIME ZONE 'Asia/Tokyo';\r", "\n"),
        PROMPT,
        (f"SELECT max(hour(`time`)) AS h FROM {topic};\r", "h\r\n7\r\n"),
        PROMPT,
    ]
)
