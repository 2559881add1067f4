"""Generates a client from the OpenAPI document, and uses it as a tenant: run.py URL TOKEN"""
import importlib
import io
import os
import subprocess
import sys
import tempfile
from pathlib import Path

import httpx

url, token = sys.argv[1].rstrip("/"), sys.argv[2]
os.environ["no_proxy"] = "*"


def operation(name):
    return importlib.import_module(f"cluster.api.default.{name}")


with tempfile.TemporaryDirectory() as directory:
    document, tools = Path(directory, "openapi.json"), Path(sys.executable).parent
    document.write_bytes(httpx.get(f"{url}/openapi.json", headers={"Authorization": f"Bearer {token}"}).raise_for_status().content)
    subprocess.run(
        [tools / "openapi-python-client", "generate", "--path", document, "--meta", "none", "--output-path", Path(directory, "cluster")],
        env=os.environ | {"PATH": f"{tools}:{os.environ['PATH']}"}, check=True,
    )
    sys.path.insert(0, directory)
    from cluster import AuthenticatedClient, models, types

    client = AuthenticatedClient(url, token, raise_on_unexpected_status=True)
    assert operation("allocations").sync(client=client) == []
    cids = []
    for name in "a+b.txt", "c.txt", "d.txt":
        body = models.AddBody(file=[types.File(io.BytesIO(name.encode()), name)])
        [added] = operation("add").sync(client=client, body=body, name=name, meta=models.AddMeta.from_dict({"meta-app": "py"}))
        assert added.name == name, added
        cids.append(added.cid)
    first = operation("status_all").sync_detailed(client=client, limit=2)
    rest = operation("status_all").sync(client=client, limit=2, cursor=first.headers["x-cluster-cursor"])
    assert [pin.cid for pin in first.parsed + rest] == cids[::-1]
    assert operation("allocation").sync(cids[0], client=client).metadata["app"] == "py"
    assert operation("content_read").sync(client=client, arg=cids[1]).payload.read() == b"c.txt"
    assert "/add/link?" in operation("upload_link_create").sync(client=client, body=models.UploadLinkRequest(max_size=9)).url
    assert operation("tenant").sync(client=client).usage.pins == 3
    for cid in cids:
        assert operation("unpin").sync(cid, client=client).cid == cid
    assert operation("unpin").sync(cids[0], client=client).code == 404
    assert len(operation("trash").sync(client=client)) == 3
print("1 passed, 0 failed")
