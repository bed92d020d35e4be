package wireguard

import (
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"testing"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/device"
	"golang.zx2c4.com/wireguard/tun/tuntest"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"
)

// manualBind lets a test carry a device's packets.
type manualBind struct {
	conn.Bind // for its endpoints only
	in, out   chan []byte
	closed    chan struct{}
}

func (b *manualBind) Open(port uint16) ([]conn.ReceiveFunc, uint16, error) {
	closed := make(chan struct{})
	b.closed = closed
	receive := func(bufs [][]byte, sizes []int, from []conn.Endpoint) (int, error) {
		select {
		case packet := <-b.in:
			sizes[0], from[0] = copy(bufs[0], packet), &conn.StdNetEndpoint{}
			return 1, nil
		case <-closed:
			return 0, net.ErrClosed
		}
	}
	return []conn.ReceiveFunc{receive}, port, nil
}

func (b *manualBind) Close() error {
	if b.closed != nil {
		close(b.closed)
		b.closed = nil
	}
	return nil
}

func (b *manualBind) Send(bufs [][]byte, _ conn.Endpoint) error {
	b.out <- slices.Clone(bufs[0])
	return nil
}

func (*manualBind) BatchSize() int { return 1 }

// startInitiator starts a device that sends an initiation to its peer.
func startInitiator(t *testing.T, key, peer wgtypes.Key, log *device.Logger) (*device.Device, *manualBind) {
	t.Helper()
	bind := &manualBind{Bind: conn.NewStdNetBind(), in: make(chan []byte, 2), out: make(chan []byte, 16)}
	dev := device.NewDevice(tuntest.NewChannelTUN().TUN(), bind, log)
	if err := dev.Up(); err != nil {
		t.Fatal(err)
	}

	const config = "private_key=%x\npublic_key=%x\nendpoint=192.0.2.1:1\npersistent_keepalive_interval=60\n"
	if err := dev.IpcSet(fmt.Sprintf(config, key[:], peer[:])); err != nil {
		t.Fatal(err)
	}
	return dev, bind
}

// acceptsCrossedResponse gives a device its peer's initiation and response at once, as a busy host does.
func acceptsCrossedResponse(t *testing.T) bool {
	t.Helper()
	accepted := make(chan bool, 1)
	log := deviceLogger(slog.Default(), "test")
	watched := &device.Logger{Errorf: log.Errorf, Verbosef: func(format string, args ...any) {
		log.Verbosef(format, args...)
		if strings.Contains(format, "Received") && strings.Contains(format, "response") {
			accepted <- !strings.Contains(format, "invalid")
		}
	}}

	key, peerKey := wgtypes.Key{1: 1}, wgtypes.Key{1: 2}
	dev, local := startInitiator(t, key, peerKey.PublicKey(), watched)
	defer dev.Close()
	peer, remote := startInitiator(t, peerKey, key.PublicKey(), log)
	defer peer.Close()

	initiation := <-remote.out
	remote.in <- <-local.out
	response := <-remote.out
	local.in <- initiation
	local.in <- response
	return <-accepted
}

// The initiation replaces the state that the response belongs to, so a session made from both is corrupt.
func TestHandshakeMessagesAreProcessedInOrder(t *testing.T) {
	for round := range 50 {
		if acceptsCrossedResponse(t) {
			t.Fatalf("round %d: the response was accepted after the peer's initiation", round)
		}
	}
}
