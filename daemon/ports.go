//go:build linux

package daemon

import (
	"cmp"
	"io"
	"net"
	"net/netip"

	"github.com/heddle-net/heddle/daemon/config"
	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/store"
)

// checkPorts returns an error if any of this node's ports is in use. It runs before anything is
// changed. The data-path port may be shared with other VXLAN devices.
func (ms *membership) checkPorts(addrs store.Addresses, dataPathPort uint16) error {
	cfg := ms.core.cfg
	vxlan := datapath.Port{Proto: "udp", Port: dataPathPort}
	setOption := func(option string) string { return "set " + option + " in " + config.DefaultFile }
	needed := []struct {
		proto  string
		port   uint16
		addr   netip.Addr
		remedy string
	}{
		{"tcp", cfg.ControlPort, addrs.Listen, setOption("control-port")},
		{"tcp", cfg.GossipPort, addrs.Listen, setOption("gossip-port")},
		{"udp", cfg.GossipPort, addrs.Listen, setOption("gossip-port")},
		{"udp", cfg.WireGuardPorts()[0], addrs.Local(), setOption("wireguard-port")},
		{"udp", cfg.WireGuardPorts()[1], addrs.Local(), setOption("wireguard-port")},
		{"udp", dataPathPort, addrs.Local(), "create the cluster with another --data-path-port"},
	}

	for _, p := range needed {
		err := tryListen(p.proto, netip.AddrPortFrom(p.addr, p.port).String())
		if err == nil {
			continue
		}

		port := datapath.Port{Proto: p.proto, Port: p.port}
		process := ms.core.kernel.ProcessOnPort(port)
		if port == vxlan && process == "" {
			continue // the socket belongs to the kernel
		}
		return overlay.Errorf(overlay.InUse, "port %d/%s is in use by %s (%w); stop that process, or %s",
			p.port, p.proto, cmp.Or(process, "another process"), err, p.remedy)
	}
	return nil
}

// tryListen opens and closes a port.
func tryListen(proto, addr string) error {
	var socket io.Closer
	var err error
	if proto == "tcp" {
		socket, err = net.Listen("tcp", addr)
	} else {
		socket, err = net.ListenPacket("udp", addr)
	}
	if err != nil {
		return err
	}
	return socket.Close()
}
