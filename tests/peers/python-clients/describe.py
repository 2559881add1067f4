"""Sends generated requests to the REST API and compares the responses with its OpenAPI document: describe.py URL

A run takes about one minute. It is limited by the number of requests, so that a slow machine sends the same ones.
`SCHEMATHESIS_SEED` selects other requests.

Some checks of Schemathesis are disabled, because clients of Go IPFS Cluster rely on the behavior: the API
ignores invalid values of `mode` and `filter`, rejects some requests with 500, and unknown methods with 404.
"""
import os
import subprocess
import sys
import tempfile
from pathlib import Path

url, here = sys.argv[1].rstrip("/"), Path(__file__).resolve().parent
checks = ",".join([
    "status_code_conformance", "content_type_conformance", "response_schema_conformance",
    "response_headers_conformance", "no_internal_error",
])
tool = Path(sys.executable).parent / "schemathesis"
# The order of Python's sets, and the files of an earlier run, would change the requests.
with tempfile.TemporaryDirectory() as empty:
    done = subprocess.run(
        [
            tool, "--config-file", here / "schemathesis.toml", "run", f"{url}/openapi.json", "--url", url,
            "--checks", checks, "--seed", os.environ.get("SCHEMATHESIS_SEED", "1"),
            # The stream of `follow=true` never ends, and Schemathesis generates no lines of JSON.
            "--exclude-path", "/peers/{peer}", "--exclude-path", "/events",
            "--exclude-operation-id", "pinBulk", "--no-color",
            # Some generated requests lack the parameter `array`.
            "--header", "Accept: application/json",
        ],
        cwd=empty, env=os.environ | {"PYTHONHASHSEED": "0", "PYTHONPATH": str(here), "no_proxy": "*"},
        capture_output=True, text=True, check=False,
    )
# A generated URL can be longer than the rest of the report.
print("\n".join(line[:300] for line in done.stdout.splitlines())[-12000:], done.stderr[-2000:])
print("1 passed, 0 failed" if done.returncode == 0 else "0 passed, 1 failed")
sys.exit(done.returncode)
