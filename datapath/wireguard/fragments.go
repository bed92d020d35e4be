package wireguard

import (
	"cmp"
	"errors"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/conn"
)

// fragmentingBind is a conn.Bind that also sends packets that exceed the path MTU. wireguard-go
// sends a batch as one UDP GSO datagram, whose segments the kernel refuses to fragment.
type fragmentingBind struct{ conn.Bind }

// Send sends the packets one at a time if the kernel rejects the batch. The receiver discards the
// duplicates of any that were already sent.
func (f fragmentingBind) Send(bufs [][]byte, to conn.Endpoint) error {
	err := f.Bind.Send(bufs, to)
	tooLarge := errors.Is(err, unix.EMSGSIZE) || errors.Is(err, unix.EINVAL) // EINVAL on older kernels
	if len(bufs) < 2 || !tooLarge {
		return err
	}

	err = nil
	for i := range bufs {
		err = cmp.Or(err, f.Bind.Send(bufs[i:i+1], to))
	}
	return err
}
