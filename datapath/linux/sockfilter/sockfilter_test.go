package sockfilter

import (
	"errors"
	"testing"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"
)

// A program accepts exactly the packets that its conditions describe, in the kernel as in the
// library's virtual machine.
func TestAccept(t *testing.T) {
	const maxBytes = 3
	program := Accept(maxBytes,
		All{Uint8(0).Is(1), Uint8(1).Is(0, 2, 3)},
		All{Uint8(0).Masked(0x02).Is(2), Uint16(1).Is(0x0103)},
		All{Uint32(0).Is(0x03020100)},
		All{Uint8(0).Is(0, 1), Uint8(0).AfterIPv4Header().Is(3)},
	)
	matches := func(p []byte) bool {
		return p[0] == 1 && p[1] != 1 ||
			p[0]&2 != 0 && p[1] == 1 && p[2] == 3 ||
			[4]byte(p) == [4]byte{3, 2, 1, 0} ||
			p[0] <= 1 && p[4*p[0]] == 3
	}
	vm, err := bpf.NewVM(program)
	if err != nil {
		t.Fatal(err)
	}
	deliver := newFilteredSocket(t, program)

	for n := range 1 << 10 { // all packets of five bytes from 0 to 3
		packet := make([]byte, 5)
		for i := range packet {
			packet[i] = byte(n >> (2 * i) & 3)
		}
		want := 0
		if matches(packet) {
			want = maxBytes
		}
		if got, err := vm.Run(packet); got != want || err != nil {
			t.Errorf("%v: the virtual machine accepts %d bytes, %v; want %d", packet, got, err, want)
		}
		if got := deliver(packet); got != want {
			t.Errorf("%v: the kernel accepts %d bytes, want %d", packet, got, want)
		}
	}
	if got := deliver([]byte{1}); got != 0 {
		t.Errorf("the kernel accepts %d bytes of a packet that is too short", got)
	}
}

// newFilteredSocket returns a function that sends a packet to a socket with a filter, and returns
// how many bytes arrive.
func newFilteredSocket(t *testing.T, p Program) (deliver func(packet []byte) int) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unix.Close(pair[0]); unix.Close(pair[1]) })
	if err := p.Attach(pair[1]); err != nil {
		t.Fatal(err)
	}
	return func(packet []byte) int {
		if _, err := unix.Write(pair[0], packet); err != nil && !errors.Is(err, unix.EPERM) { // EPERM means that the filter dropped it
			t.Fatal(err)
		}
		n, err := unix.Read(pair[1], make([]byte, len(packet)))
		if errors.Is(err, unix.EAGAIN) {
			return 0
		}
		if err != nil {
			t.Fatal(err)
		}
		return n
	}
}
