#!/usr/bin/env python3
"""verify.py PROGRAM WORKERS: proves every exact schedule for these worker counts. Each proof counts
as one test.
"""

import json
import subprocess
import sys

command = [sys.argv[1], "verify", "--allreduce=all", "-n", sys.argv[2], "--json"]
done = subprocess.run(command, stdout=subprocess.PIPE, check=False)
rows = json.loads(done.stdout)["results"]
proved = [row for row in rows if row["ok"]]
wrong = [row for row in rows if not row["ok"] and not row.get("refused")]
for row in wrong[:20]:
    print(f"{row['allreduce']} on {row['workers']} workers: {row.get('reason')}")
print(f"{len(proved)} passed, {len(wrong)} failed")
sys.exit(1 if wrong or not proved else done.returncode)
