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
	mu    sync.Mutex
	taken map[string]bool // pools and addresses
}

type ipamRequest struct {
	AddressSpace, Pool, PoolID, Address string
	Options                             map[string]string
}

func (l *ipamDriver) serve(w http.ResponseWriter, r *http.Request, method string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	var q ipamRequest
	_ = json.NewDecoder(r.Body).Decode(&q) // some requests have no body
	answer, err := l.do(method, q)
	if err != nil {
		answer = map[string]string{"Err": err.Error()}
	}
	fmt.Println(method+":"+cmp.Or(answer["Address"], q.Address), q.PoolID)
	_ = json.NewEncoder(w).Encode(answer)
}

func (l *ipamDriver) do(method string, q ipamRequest) (map[string]string, error) {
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
		if q.AddressSpace != "here" || l.taken[q.Pool] {
			return nil, fmt.Errorf("%s is taken, or not in %q", q.Pool, q.AddressSpace)
		}
		l.taken[q.Pool] = true
		return map[string]string{"PoolID": q.Pool, "Pool": q.Pool}, nil
	case "RequestAddress":
		return l.address(q)
	case "ReleaseAddress", "ReleasePool":
		thing := q.Address
		if method == "ReleasePool" {
			thing = q.PoolID
		}
		if !l.taken[thing] {
			return nil, fmt.Errorf("%q was not given", thing)
		}
		delete(l.taken, thing)
		return nil, nil
	}
	return nil, fmt.Errorf("%s is unknown", method)
}

func (l *ipamDriver) address(q ipamRequest) (map[string]string, error) {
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
		if a := netip.AddrFrom4(first).String(); !l.taken[a] {
			q.Address = a
		}
	}
	if q.Address == "" || l.taken[q.Address] {
		return nil, errors.New("no such address is left")
	}
	l.taken[q.Address] = true
	return map[string]string{"Address": fmt.Sprintf("%s/%d", q.Address, pool.Bits())}, nil
}
