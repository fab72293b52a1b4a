"""The client processes of kill.rs that use examples/raft_client.py. The journal has the records of clients.rs.

Arguments: ROLE PROGRAM JOURNAL PORT...
"""

import json
import os
import socket
import sys
import threading
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from raft_client import Client, CompactedError

role, program, journal, *ports = sys.argv[1:]
saved = Path(journal).read_bytes()
# A kill can interrupt a write.
saved = saved[: saved.rfind(b"\n") + 1]
os.truncate(journal, len(saved))
records = [json.loads(line) for line in saved.splitlines()]
client = Client([f"http://127.0.0.1:{port}" for port in ports], timeout=60)


def save(kind: str, **fields: object) -> None:
    with open(journal, "a") as file:
        file.write(json.dumps({kind: fields}) + "\n")


def propose(sequence: int) -> int:
    text = f"PythonWriter {sequence} Zoë\u2028"
    command = {"from": "client", "text": text} if program == "chat" else {"Put": {"key": "client", "value": text}}
    return client.propose(command).log_index


def propose_in_child(sequence: int, parent: socket.socket) -> None:
    def exit_with_parent() -> None:
        parent.recv(1)
        os._exit(1)

    try:
        threading.Thread(target=exit_with_parent).start()
        with client:
            index = propose(sequence)
        parent.sendall(f"{index}\n".encode())
    except BaseException:
        traceback.print_exc()
    os._exit(0)


def write() -> None:
    """Proposes three commands at a time: in a forked process and on two threads."""
    last = max((record["Spent"]["sequence"] for record in records if "Spent" in record), default=0)
    while True:
        sequences = range(last + 1, last + 4)
        last = sequences[-1]
        save("Spent", sequence=last)
        child, parent = socket.socketpair()
        if (pid := os.fork()) == 0:
            child.close()
            propose_in_child(last, parent)
        parent.close()
        with child, child.makefile() as answer, ThreadPoolExecutor() as threads:
            indexes = [*threads.map(propose, sequences[:2]), int(answer.readline())]
        os.waitpid(pid, 0)
        for sequence, index in zip(sequences, indexes):
            save("Acknowledged", sequence=sequence, index=index)
        time.sleep(0.01)


def read() -> None:
    position = next(iter(records[-1].values()))["position"] if records else "start"
    while True:
        try:
            for entry in client.follow(position):
                text = entry.command["text"] if program == "chat" else entry.command["Put"]["value"]
                save("Received", commands=[[entry.log_index, text]], position=entry.position)
        except CompactedError:
            position = client.query("client").position
            save("Compacted", index=int(position.split("-")[1]), position=position)


if role == "python-writer":
    write()
else:
    read()
