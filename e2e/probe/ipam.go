//go:build linux

package probe

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"sync"
)

// ipamDriver allocates the lowest free address from .10 upwards, and .254 for a gateway. A pool's
// ID is its subnet, so pools stay usable after a restart, which loses the allocations.
type ipamDriver struct {
	mu        sync.Mutex
	allocated map[string]bool // pools and addresses
}

type ipamRequest struct {
	AddressSpace, Pool, PoolID, Address string
	Options                             map[string]string
}

func (d *ipamDriver) serve(w http.ResponseWriter, r *http.Request, method string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	var q ipamRequest
	_ = json.NewDecoder(r.Body).Decode(&q) // some requests have no body
	resp, err := d.do(method, q)
	if err != nil {
		resp = map[string]string{"Err": err.Error()}
	}
	fmt.Println(method+":"+cmp.Or(resp["Address"], q.Address), q.PoolID)
	_ = json.NewEncoder(w).Encode(resp)
}

func (d *ipamDriver) do(method string, q ipamRequest) (map[string]string, error) {
	if q.Options["refuse"] == method {
		return nil, fmt.Errorf("%s is refused,\nas was asked", method)
	}
	switch method {
	case "GetDefaultAddressSpaces":
		return map[string]string{"LocalDefaultAddressSpace": "here"}, nil
	case "RequestPool":
		if q.Pool == "" {
			q.Pool = "10.76.0.0/24"
		}
		if q.AddressSpace != "here" || d.allocated[q.Pool] {
			return nil, fmt.Errorf("%s is taken, or not in %q", q.Pool, q.AddressSpace)
		}
		d.allocated[q.Pool] = true
		return map[string]string{"PoolID": q.Pool, "Pool": q.Pool}, nil
	case "RequestAddress":
		return d.address(q)
	case "ReleaseAddress", "ReleasePool":
		key := q.Address
		if method == "ReleasePool" {
			key = q.PoolID
		}
		if !d.allocated[key] {
			return nil, fmt.Errorf("%q was not given", key)
		}
		delete(d.allocated, key)
		return nil, nil
	}
	return nil, fmt.Errorf("%s is unknown", method)
}

func (d *ipamDriver) address(q ipamRequest) (map[string]string, error) {
	pool, err := netip.ParsePrefix(q.PoolID)
	if err != nil {
		return nil, err
	}
	first := pool.Addr().As4()
	for last := 10; last < 255 && q.Address == ""; last++ {
		if q.Options["RequestAddressType"] != "" {
			last = 254
		}
		first[3] = byte(last)
		if a := netip.AddrFrom4(first).String(); !d.allocated[a] {
			q.Address = a
		}
	}
	if q.Address == "" || d.allocated[q.Address] {
		return nil, errors.New("no such address is left")
	}
	d.allocated[q.Address] = true
	return map[string]string{"Address": fmt.Sprintf("%s/%d", q.Address, pool.Bits())}, nil
}
