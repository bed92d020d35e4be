package fastpath

import (
	"errors"
	"maps"
	"sync"

	"github.com/heddle-net/heddle/datapath"
)

// forwarding keeps the maps in step with a view. Any goroutine may call its methods, none of which
// waits for more than writes to maps.
type forwarding struct {
	mu           sync.Mutex
	view         view
	objects      *objects // nil while there are none
	sources      table[foldedSource, source]
	destinations table[station, destination]
	senders      table[sender, member]
	off          error // why the programs carry nothing, or nil
}

// follow takes over what is wanted now, and returns a copy of the view.
func (f *forwarding) follow(wanted func() *datapath.Config) view {
	f.mu.Lock()
	defer f.mu.Unlock()
	v := &f.view
	if want := wanted(); want != v.want {
		before := v.networks
		v.want, v.networks = want, networksOf(want, before)
		for ns, a := range v.attached {
			if n := v.networks[ns]; n != before[ns] {
				if v.attached[ns] = a.within(n); v.attached[ns] == nil {
					delete(v.attached, ns)
				}
			}
		}
		f.write()
	}
	copied := *v
	copied.attached = maps.Clone(v.attached)
	return copied
}

// use begins anew with other objects, or with none for a reason, and closes those from before. The
// programs rest until renew.
func (f *forwarding) use(o *objects, off error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.objects != nil {
		expire(f.objects.maps[expiryMap])
		f.objects.close()
	}
	f.objects, f.off = o, off
	f.view.attached, f.view.underlay = map[datapath.NS]*attached{}, underlay{}
	if o != nil {
		f.sources = table[foldedSource, source]{Map: o.maps["sources"]}
		f.destinations = table[station, destination]{Map: o.maps["destinations"]}
		f.senders = table[sender, member]{Map: o.maps["senders"]}
		_, f.off = f.repairTables() // empties them
	}
}

// close leaves the programs at work until their time is up.
func (f *forwarding) close() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.objects != nil {
		f.objects.close()
		f.objects = nil
	}
}

func (f *forwarding) setUnderlay(u underlay) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.view.underlay = u
	f.write()
}

// setAttached notes what was found of networks, unless they have lost a link meanwhile.
func (f *forwarding) setAttached(found []*attached) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, a := range found {
		if n := f.view.networks[a.of.ns]; n != nil && n.origin == a.of.origin {
			f.view.attached[a.of.ns] = a
		}
	}
	if len(found) > 0 {
		f.write()
	}
}

// write brings the maps to the view. The caller holds mu.
func (f *forwarding) write() {
	if f.objects == nil || f.off != nil {
		return
	}
	ports := f.view.ports()
	f.check(errors.Join(f.sources.set(f.view.sources(ports)), f.senders.set(f.view.senders()),
		f.destinations.set(f.view.destinations(ports))))
}

// check puts the programs to rest after an error: the maps may be wrong. The caller holds mu.
func (f *forwarding) check(err error) {
	if err != nil {
		f.off = err
		expire(f.objects.maps[expiryMap])
	}
}

// repair mends what others have changed in the maps, and says how many entries that were.
func (f *forwarding) repair() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	n, err := f.repairTables()
	f.check(err)
	return n
}

func (f *forwarding) repairTables() (all int, err error) {
	for _, repair := range []func() (int, error){
		f.sources.repair, f.senders.repair, f.destinations.repair,
	} {
		n, failed := repair()
		all, err = all+n, errors.Join(err, failed)
	}
	return all, err
}

// renew lets the programs work for their lifetime, or says why they can't.
func (f *forwarding) renew() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.off == nil {
		f.check(renew(f.objects.maps[expiryMap], Lifetime))
	}
	return f.off
}
