package wireguard

import (
	"net"
	"reflect"
	"sync/atomic"

	"golang.zx2c4.com/wireguard/conn"
)

// dualStackBind is a conn.Bind that can alternate between IPv4 and IPv6 peers, as it must for a direct
// IPv6 path beside a relay on the loopback address.
//
// conn.StdNetBind keeps destination addresses in a pool. When it reuses an IPv4 address for IPv6, it
// overwrites only four bytes, and sends the packets to the wrong host. Each family therefore sends
// through its own StdNetBind, and the two share their sockets.
type dualStackBind struct {
	conn.Bind // never opened; for the methods that need no socket

	opened atomic.Pointer[familyBinds]
}

// familyBinds has a bind for each family. ipv4 owns the sockets.
type familyBinds struct{ ipv4, ipv6 conn.Bind }

func newDualStackBind() *dualStackBind { return &dualStackBind{Bind: conn.NewStdNetBind()} }

func (d *dualStackBind) Open(port uint16) ([]conn.ReceiveFunc, uint16, error) {
	binds := &familyBinds{ipv4: conn.NewStdNetBind(), ipv6: conn.NewStdNetBind()}
	receivers, port, err := binds.ipv4.Open(port)
	if err != nil {
		return nil, 0, err
	}

	// The copy is safe, because the original's mutex is unlocked and its pools are still unused.
	reflect.ValueOf(binds.ipv6).Elem().Set(reflect.ValueOf(binds.ipv4).Elem())
	d.opened.Store(binds)
	return receivers, port, nil
}

func (d *dualStackBind) Close() error {
	if binds := d.opened.Swap(nil); binds != nil {
		return binds.ipv4.Close()
	}
	return nil
}

func (d *dualStackBind) SetMark(mark uint32) error {
	if binds := d.opened.Load(); binds != nil {
		return binds.ipv4.SetMark(mark)
	}
	return nil
}

func (d *dualStackBind) Send(bufs [][]byte, to conn.Endpoint) error {
	binds := d.opened.Load()
	switch {
	case binds == nil:
		return net.ErrClosed
	case to.DstIP().Is6():
		return binds.ipv6.Send(bufs, to)
	}
	return binds.ipv4.Send(bufs, to)
}
