//go:build linux

package probe

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os/exec"
	"strings"
	"sync"
)

// driver SOCKET: serves a Docker network and IPAM plugin that implements each network as a host
// bridge and each endpoint as a veth. It prints each request. The network or pool option
// refuse=METHOD makes that method fail.
func driver(args []string) error {
	if len(args) != 1 {
		return errors.New("usage: driver SOCKET")
	}
	l, err := net.Listen("unix", args[0])
	if err != nil {
		return err
	}
	fmt.Println("listening")
	d, addrs := bridgeDriver{networks: map[string]driverRequest{}, endpoints: map[string]bool{}}, ipamDriver{
		allocated: map[string]bool{},
	}
	return http.Serve(l,
		http.HandlerFunc(func(
			w http.ResponseWriter, r *http.Request,
		) { //nolint:gosec // it lasts as long as a test
			if method, ok := strings.CutPrefix(r.URL.Path, "/IpamDriver."); ok {
				addrs.serve(w, r, method)
				return
			}
			d.serve(w, r)
		}))
}

type bridgeDriver struct {
	mu        sync.Mutex
	networks  map[string]driverRequest
	endpoints map[string]bool
}

// driverRequest is the union of all network driver requests.
type driverRequest struct {
	NetworkID, EndpointID, SandboxKey string
	Options                           map[string]any
	IPv4Data                          []struct{ Pool, Gateway string }
	Interface                         struct{ Address, MacAddress string }
}

func (d *bridgeDriver) serve(w http.ResponseWriter, r *http.Request) {
	d.mu.Lock()
	defer d.mu.Unlock()
	var q driverRequest
	_ = json.NewDecoder(r.Body).Decode(&q) // some requests have no body
	method := strings.TrimPrefix(r.URL.Path, "/NetworkDriver.")
	fmt.Println(method, q.EndpointID)
	network := d.networks[q.NetworkID]
	if method == "CreateNetwork" {
		network = q
	}
	var resp any
	err := fmt.Errorf("%s is refused,\nas was asked", method)
	if options, _ := network.Options["com.docker.network.generic"].(map[string]any); options["refuse"] !=
		method {
		resp, err = d.do(method, q)
	}
	if err != nil {
		resp = map[string]string{"Err": err.Error()}
	}
	_ = json.NewEncoder(w).Encode(resp)
}

func (d *bridgeDriver) do(method string, q driverRequest) (any, error) {
	short := func(prefix, id string) string { return prefix + id[:min(len(id), 8)] }
	bridge, bridgeSide, workloadSide := short("tb", q.NetworkID), short("tn", q.EndpointID), short("tf",
		q.EndpointID)
	_, known := d.networks[q.NetworkID]
	none := struct{}{}
	switch method {
	case "/Plugin.Activate":
		return map[string][]string{"Implements": {"NetworkDriver", "IpamDriver"}}, nil
	case "CreateNetwork":
		d.networks[q.NetworkID] = q
		return none, runIP("link add "+bridge+" type bridge",
			"addr add "+q.IPv4Data[0].Gateway+" dev "+bridge, "link set "+bridge+" up")
	case "DeleteNetwork":
		delete(d.networks, q.NetworkID)
		return none, runIP("link del " + bridge)
	case "CreateEndpoint":
		if !known || d.endpoints[q.EndpointID] {
			return nil, fmt.Errorf("network known: %v, endpoint known: %v", known,
				d.endpoints[q.EndpointID])
		}
		d.endpoints[q.EndpointID] = true
		return none, runIP("link add "+bridgeSide+" type veth peer name "+workloadSide,
			"link set "+bridgeSide+" master "+bridge+" up")
	case "Join":
		gateway, _, _ := strings.Cut(d.networks[q.NetworkID].IPv4Data[0].Gateway, "/")
		return map[string]any{
			"InterfaceName": map[string]string{"SrcName": workloadSide, "DstPrefix": "tst"},
			"Gateway":       gateway,
			"StaticRoutes":  []map[string]any{{"Destination": "198.51.100.0/24", "RouteType": 1}},
		}, nil
	case "Leave":
		return none, nil
	case "DeleteEndpoint":
		if !d.endpoints[q.EndpointID] {
			return nil, errors.New("there is no such endpoint")
		}
		delete(d.endpoints, q.EndpointID)
		_ = runIP("link del " + bridgeSide) // it may have been removed with its namespace
		return none, nil
	}
	return nil, fmt.Errorf("%s is unknown", method)
}

// runIP runs ip(8) once for each line.
func runIP(lines ...string) error {
	for _, l := range lines {
		if out, err := exec.Command("ip", strings.Fields(l)...).CombinedOutput(); err != nil {
			return fmt.Errorf("ip %s: %w: %s", l, err, out)
		}
	}
	return nil
}
