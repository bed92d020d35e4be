//go:build linux

package daemon

import (
	"cmp"
	"io"
	"net"
	"net/netip"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/internal/daemon/config"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/store"
)

// checkPorts returns an error if any of this node's ports is in use. It runs before anything is
// changed. The data-path port may be shared with other VXLAN devices.
func (ms *membership) checkPorts(at store.Addresses, dataPath uint16) error {
	inFile := func(option string) string { return "set " + option + " in " + config.DefaultFile }
	for _, p := range []struct {
		datapath.Port
		addr   netip.Addr
		remedy string
	}{
		{datapath.Port{Proto: "tcp", Port: ms.core.cfg.ControlPort}, at.Listen, inFile("control-port")},
		{datapath.Port{Proto: "tcp", Port: ms.core.cfg.GossipPort}, at.Listen, inFile("gossip-port")},
		{datapath.Port{Proto: "udp", Port: ms.core.cfg.GossipPort}, at.Listen, inFile("gossip-port")},
		{
			datapath.Port{Proto: "udp", Port: ms.core.cfg.WireGuardPorts()[0]},
			at.Local(),
			inFile("wireguard-port"),
		},
		{
			datapath.Port{Proto: "udp", Port: ms.core.cfg.WireGuardPorts()[1]},
			at.Local(),
			inFile("wireguard-port"),
		},
		{
			datapath.Port{Proto: "udp", Port: dataPath},
			at.Local(),
			"create the cluster with another --data-path-port",
		},
	} {
		err := tryListen(p.Proto, netip.AddrPortFrom(p.addr, p.Port.Port).String())
		process := ""
		if err != nil {
			process = ms.core.kernel.ProcessOnPort(p.Port)
		}
		if err == nil || process == "" && p.Port == (datapath.Port{Proto: "udp", Port: dataPath}) {
			continue
		}
		return overlay.Errorf(overlay.InUse, "port %d/%s is in use by %s (%w); stop that process, or %s",
			p.Port.Port, p.Proto, cmp.Or(process, "another process"), err, p.remedy)
	}
	return nil
}

// tryListen opens and closes a port.
func tryListen(proto, addr string) error {
	var c io.Closer
	var err error
	if proto == "tcp" {
		c, err = net.Listen("tcp", addr)
	} else {
		c, err = net.ListenPacket("udp", addr)
	}
	if err != nil {
		return err
	}
	return c.Close()
}
