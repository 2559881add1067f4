// Responds to the RPC requests of a cluster peer from memory, so that a benchmark measures the cluster
// and not its IPFS nodes. Prints its port.
package main

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"log"
	"math/big"
	"net"
	"net/http"
	"strings"
	"sync"
)

type object = map[string]any

var pins sync.Map

// Peers count the copies of nodes with the same ID once.
var id = randomID()

func randomID() string {
	const digits = "123456789ABCDEFGHJKLMNPQRSTUVWXYZabcdefghijkmnopqrstuvwxyz"
	hash := append([]byte{0x12, 32}, make([]byte, 32)...)
	if _, err := rand.Read(hash[2:]); err != nil {
		log.Fatal(err)
	}
	number, digit, text := new(big.Int).SetBytes(hash), new(big.Int), ""
	for number.Sign() > 0 {
		number.DivMod(number, big.NewInt(58), digit)
		text = string(digits[digit.Int64()]) + text
	}
	return text
}

func respond(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	send, query := json.NewEncoder(w).Encode, r.URL.Query()
	cid := strings.TrimPrefix(query.Get("arg"), "/ipfs/")
	cids := query["arg"]
	for n := range cids {
		cids[n] = strings.TrimPrefix(cids[n], "/ipfs/")
	}
	switch strings.TrimPrefix(r.URL.Path, "/api/v0/") {
	case "id":
		send(object{"ID": id})
	case "version":
		send(object{"Version": "0.40.0"})
	case "repo/stat":
		send(object{"RepoSize": 0, "StorageMax": 1 << 40})
	case "pin/add":
		for _, cid := range cids {
			pins.Store(cid, nil)
		}
		send(object{"Pins": cids})
	case "pin/rm":
		for _, cid := range cids {
			pins.Delete(cid)
		}
		send(object{"Pins": cids})
	case "pin/update":
		pins.Store(cids[len(cids)-1], nil)
		if query.Get("unpin") != "false" {
			pins.Delete(cid)
		}
		send(object{"Pins": cids})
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
