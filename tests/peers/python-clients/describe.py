"""Sends generated requests to the REST API and compares the responses with its OpenAPI document: describe.py URL

Some checks of Schemathesis are disabled, because clients of Go IPFS Cluster rely on the behavior: the API
ignores invalid values of `mode` and `filter`, rejects some requests with 500, and unknown methods with 404.
"""
import subprocess
import sys
from pathlib import Path

url = sys.argv[1].rstrip("/")
checks = ",".join([
    "status_code_conformance", "content_type_conformance", "response_schema_conformance",
    "response_headers_conformance",
])
tool = Path(sys.executable).parent / "schemathesis"
done = subprocess.run(
    [
        tool, "run", f"{url}/openapi.json", "--url", url, "--checks", checks, "--seed", "1",
        "--max-examples", "40", "--phases", "examples,coverage,fuzzing", "--request-timeout", "30",
        # The stream of `follow=true` never ends, and Schemathesis generates no lines of JSON.
        "--exclude-path", "/peers/{peer}", "--exclude-path", "/events",
        "--exclude-operation-id", "pinBulk", "--no-color",
    ],
    capture_output=True, text=True, check=False,
)
# A generated URL can be longer than the rest of the report.
print("\n".join(line[:300] for line in done.stdout.splitlines())[-12000:], done.stderr[-2000:])
print("1 passed, 0 failed" if done.returncode == 0 else "0 passed, 1 failed")
sys.exit(done.returncode)
