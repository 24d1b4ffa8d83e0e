"""Runs a sqlrep node as a child process that stops when this script exits.

Usage: python3 child.py PATH_TO_SQLREP DATA_DIR
"""

import json
import subprocess
import sys
import urllib.request

binary, directory = sys.argv[1:]
flags = ["--mode=page", f"--data-dir={directory}", "--ready-fd=1", "--stop-with-stdin"]
node = subprocess.Popen([binary, "node", *flags], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
address = json.loads(node.stdout.readline())["http"]
with urllib.request.urlopen(f"http://{address}/db/query?q=SELECT%20sqlite_version()") as response:
    print(json.load(response)["results"][0]["values"])
node.stdin.close()
sys.exit(node.wait())
