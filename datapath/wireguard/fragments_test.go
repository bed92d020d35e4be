package wireguard

import (
	"errors"
	"os"
	"slices"
	"testing"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/conn"
)

// batchRejectingBind fails every batch with err, and records the packets that are sent singly.
type batchRejectingBind struct {
	conn.Bind
	err  error
	sent []string
}

func (b *batchRejectingBind) Send(bufs [][]byte, _ conn.Endpoint) error {
	if len(bufs) > 1 {
		return os.NewSyscallError("sendmmsg", b.err)
	}
	b.sent = append(b.sent, string(bufs[0]))
	return nil
}

func TestBatchAbovePathMTUIsSentSingly(t *testing.T) {
	for _, c := range []struct {
		kernel, want error
		sent         []string
	}{
		{unix.EMSGSIZE, nil, []string{"a", "b"}},
		{unix.EINVAL, nil, []string{"a", "b"}},
		{unix.ENETUNREACH, unix.ENETUNREACH, nil},
	} {
		socket := &batchRejectingBind{err: c.kernel}
		err := fragmentingBind{socket}.Send([][]byte{[]byte("a"), []byte("b")}, nil)
		if !errors.Is(err, c.want) || !slices.Equal(socket.sent, c.sent) {
			t.Errorf("after %v: sent %q and returned %v, want %q and %v", c.kernel, socket.sent, err, c.sent, c.want)
		}
	}
}
