"""A singleton with `DynamicUser=`, `Type=notify`, a socket and a timer."""

from commands import until
from deployment import Deployment
from everywhere import DATABASE, FILES
from load import Load, request
from machine import HOSTS, NAMES, Machine

FLAGS = f"--service notes --mount {DATABASE} --port 8000 --unit tick.timer"
ADDRESSES = [f"{address}:4080" for address in HOSTS.values()]
SERVICE = f"""
[Service]
Type=notify
DynamicUser=yes
StateDirectory=notes
WorkingDirectory=/opt/notes
Environment=DJANGO_SETTINGS_MODULE=notes DATABASE={DATABASE}
ExecStart=gunicorn "django.core.wsgi:get_wsgi_application()"
[Install]
WantedBy=multi-user.target
"""
UNITS = {
    "notes.service": SERVICE,
    "notes.socket": "[Socket]\nListenStream=8000\n[Install]\nWantedBy=sockets.target\n",
    "tick.service": f"""
        [Service]
        Type=oneshot
        ExecStart=sqlite3 -cmd ".timeout 5000" {DATABASE} "INSERT INTO note VALUES ('tick-%H')"
    """,
    "tick.timer": """
        [Timer]
        OnCalendar=*:*:0/2
        AccuracySec=1ms
        [Install]
        WantedBy=timers.target
    """,
}


def install(machine: Machine) -> None:
    machine.write("/opt/notes/notes.py", (FILES / "notes.py").read_text())
    for name, text in UNITS.items():
        machine.write(f"/etc/systemd/system/{name}", text)


def test(site: Deployment) -> None:
    load = Load(
        write=lambda host, text: request(host, "/", text.encode()),
        read=lambda host: set(request(host, "/").decode().split()),
    )
    db1, db2, db3 = (site.new_machine(name) for name in NAMES)
    db1.run("systemctl start notes.socket")
    load.add(f"{db1.address}:8000")
    db1.run("systemctl stop notes.socket notes")
    # On the first machine, the socket is neither running nor enabled during the set-up.
    for machine in [db2, db3]:
        machine.run("systemctl enable notes.socket tick.timer")
    site.begin(db1)
    db1.run("systemctl enable notes.socket; systemctl stop notes")
    until("the stop", lambda: "notes runs" not in db1.run("sqlrep status"))
    db1.run("systemctl start notes")
    site.join(db2, db3)
    load.add(*ADDRESSES)
    site.wait_until_healthy()

    print("handing over")
    db1.run("systemctl stop notes.socket notes")
    load.add(*ADDRESSES)
    until("the stop", lambda: site.states("db2")["db1"] != "running")
    successor = site.active()
    until("the timer", lambda: f"tick-{successor.name}" in load.read(ADDRESSES[0]))
    insert = f"""sqlite3 -cmd ".timeout 5000" {DATABASE} "INSERT INTO note VALUES ('task')" """
    successor.run(f"sqlrep exec notes -- {insert}")
    others = {text for text in load.read(ADDRESSES[0]) if text.startswith("t")}
    assert others == {"task", f"tick-{successor.name}"}, others

    print("moving out")
    site.run_everywhere("systemctl stop tick.timer notes.socket notes")
    site.move_out()
    successor.run("systemctl start notes.socket")
    load.add(f"{successor.address}:8000")
    load.check(f"{successor.address}:8000")
