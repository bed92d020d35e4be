package hostinfo

import (
	"errors"
	"net/netip"
	"os"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/sysctl"
)

// Links returns the addresses of the host's links by link name. It omits heddle's own links, except
// VLANs.
func (h *Host) Links() (map[string][]netip.Prefix, error) {
	c, err := h.open(datapath.NS{})
	if err != nil {
		return nil, err
	}
	defer c.Close()

	links, err := c.Links()
	if err != nil {
		return nil, err
	}
	prefixes := map[string][]netip.Prefix{}
	names := map[int32]string{}
	for _, l := range links {
		if !l.Ours() || l.Kind == string(datapath.VLAN) {
			prefixes[l.Name] = nil // it is listed even without an address
			names[l.Index] = l.Name
		}
	}

	addrs, err := c.Addresses()
	for _, a := range addrs {
		if name := names[a.Index]; name != "" {
			prefixes[name] = append(prefixes[name], a.Prefix)
		}
	}
	return prefixes, err
}

// LinkNames returns the names of all links in a namespace.
func (h *Host) LinkNames(ns datapath.NS) ([]string, error) {
	c, err := h.open(ns)
	if err != nil {
		return nil, err
	}
	defer c.Close()

	links, err := c.Links()
	names := make([]string, 0, len(links))
	for _, l := range links {
		names = append(names, l.Name)
	}
	return names, err
}

// LinkStates returns the state of each of the host's links by name: "up", "down" or "no carrier".
func (h *Host) LinkStates() (map[string]string, error) {
	c, err := h.open(datapath.NS{})
	if err != nil {
		return nil, err
	}
	defer c.Close()

	links, err := c.Links()
	states := make(map[string]string, len(links))
	for _, l := range links {
		states[l.Name] = l.State()
	}
	return states, err
}

// LinkOf finds a link of owner that is up in the namespace at path. It returns the namespace, with
// its inode, and the link's name.
func (h *Host) LinkOf(path string, owner datapath.Owner) (ns datapath.NS, link string, err error) {
	ns.Path = path
	c, err := h.open(ns)
	if err != nil {
		return ns, "", err
	}
	defer c.Close()
	ns.Inode = c.Inode

	links, err := c.Links()
	for _, l := range links {
		if l.Owner() == owner && l.Up {
			return ns, l.Name, err
		}
	}
	return ns, "", errors.Join(err, datapath.Errorf(datapath.NoNamespace,
		"no link of %s is up in namespace %s", owner, path))
}

// Settings reads files under /proc/sys in a namespace. It omits those that the kernel does not
// have.
func (h *Host) Settings(ns datapath.NS, paths ...string) (map[string]string, error) {
	values := map[string]string{}
	err := h.resolver.Do(ns, func() error {
		for _, path := range paths {
			value, err := sysctl.Read(path)
			if errors.Is(err, os.ErrNotExist) {
				continue
			}
			if err != nil {
				return err
			}
			values[path] = value
		}
		return nil
	})
	return values, err
}
