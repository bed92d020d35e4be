//go:build linux

package oracle

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

// namespace is the state of a network namespace as iproute2 reports it.
type namespace struct {
	NS    string
	Links []struct {
		Name   string `json:"ifname"`
		MAC    string `json:"address"`
		Master string
		Flags  []string
		Addrs  []struct {
			Local string
			Bits  int `json:"prefixlen"`
			Scope string
		} `json:"addr_info"`
	}
	FDB []struct {
		MAC                string
		Dev                string `json:"ifname"`
		Dst, Master, State string
	}
	Neighbors []struct {
		IP  string `json:"dst"`
		MAC string `json:"lladdr"`
	}
}

// readNamespaces reads a host's network namespaces. Those of networks are keyed by name, and those
// of endpoints by path.
func readNamespaces(
	ctx context.Context, h *lab.Host, endpoints []cluster.Endpoint,
) (map[string]namespace, error) {
	names, err := heddleNamespaces(h)
	if err != nil {
		return nil, err
	}
	paths := map[string]string{}
	for _, n := range names {
		paths[n] = "/run/netns/" + n
	}
	for _, e := range endpoints {
		if e.VM {
			continue
		}
		if paths[e.Namespace] = e.Namespace; e.Namespace == "" { // the host's own
			paths[e.Namespace] = "/proc/self/ns/net"
		}
	}
	script := ""
	for name, path := range paths {
		script += fmt.Sprintf(`nsenter --net=%s sh -c 'echo "{\"NS\":\"%s\",\"Links\":"; ip -j -d addr show; echo ",\"FDB\":"; bridge -j fdb show; `+
			`echo ",\"Neighbors\":"; ip -j neigh show nud permanent; echo "}"'`+"\n", path,
			name)
	}
	out, err := h.Output(ctx, "sh", "-c", script+"true")
	if err != nil {
		return nil, err
	}
	spaces := map[string]namespace{}
	for d := json.NewDecoder(strings.NewReader(out)); d.More(); {
		var s namespace
		if err := d.Decode(&s); err != nil {
			return nil, fmt.Errorf("%s: failed to parse iproute2 output: %w", h.Name(), err)
		}
		spaces[s.NS] = s
	}
	return spaces, nil
}

// has reports whether any link in the namespace has the address.
func (s namespace) has(addr string) bool {
	for _, l := range s.Links {
		for _, a := range l.Addrs {
			if a.Local == addr {
				return true
			}
		}
	}
	return false
}

// macBehind returns the MAC that the FDB maps to a bridge port.
func (s namespace) macBehind(port string) string {
	for _, f := range s.FDB {
		if f.Dev == port && f.Master != "" && f.State != "permanent" {
			return f.MAC
		}
	}
	return ""
}
