// Responds to the RPC requests of a cluster peer from memory, so that a benchmark measures the cluster
// and not its IPFS nodes. Prints its port.
package main

import (
	"encoding/json"
	"fmt"
	"log"
	"net"
	"net/http"
	"strings"
	"sync"
)

type object = map[string]any

var pins sync.Map

func respond(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	send, query := json.NewEncoder(w).Encode, r.URL.Query()
	cid := strings.TrimPrefix(query.Get("arg"), "/ipfs/")
	switch strings.TrimPrefix(r.URL.Path, "/api/v0/") {
	case "id":
		send(object{"ID": "12D3KooWQnv7WRzAZsyLbEpxqSUe5CbYYkYHCUBqkg9hVyrcUJWa"})
	case "version":
		send(object{"Version": "0.40.0"})
	case "repo/stat":
		send(object{"RepoSize": 0, "StorageMax": 1 << 40})
	case "pin/add":
		pins.Store(cid, nil)
		send(object{"Pins": []string{cid}})
	case "pin/rm":
		pins.Delete(cid)
		send(object{"Pins": []string{cid}})
	case "pin/ls":
		list := func(cid, _ any) bool { return send(object{"Cid": cid, "Type": "recursive"}) == nil }
		isRecursive := query.Get("type") != "direct"
		if _, isPinned := pins.Load(cid); isPinned && isRecursive {
			list(cid, nil)
		} else if cid != "" {
			w.WriteHeader(http.StatusInternalServerError)
			send(object{"Message": "path '" + cid + "' is not pinned", "Type": "error"})
		} else if isRecursive {
			pins.Range(list)
		}
	default:
		send(object{})
	}
}

func main() {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(listener.Addr().(*net.TCPAddr).Port)
	log.Fatal(http.Serve(listener, http.HandlerFunc(respond)))
}
