package sockdiag

import (
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

// ServerPorts returns the ports of the listening TCP sockets in a namespace.
func (s Sockets) ServerPorts(ns datapath.NS) (ports map[uint16]bool, err error) {
	ports = map[uint16]bool{}
	err = s.resolver.Do(ns, func() error {
		all, err := Listeners(unix.IPPROTO_TCP, 1, 65535)
		for _, at := range all {
			ports[at.Port()] = true
		}
		return err
	})
	return ports, err
}
