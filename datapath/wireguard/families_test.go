package wireguard

import (
	"net"
	"testing"
	"time"
)

func TestBindAlternatesBetweenFamilies(t *testing.T) {
	var peers []net.PacketConn
	for _, addr := range []string{"127.0.0.1:0", "[::1]:0"} {
		peer, err := net.ListenPacket("udp", addr)
		if err != nil {
			t.Skip("no loopback address:", err)
		}
		defer peer.Close()
		peers = append(peers, peer)
	}

	bind := newDualStackBind()
	for range 2 { // a new listen port reopens the bind
		if _, _, err := bind.Open(0); err != nil {
			t.Fatal(err)
		}
		for i := range 10 {
			peer := peers[i%2]
			to, err := bind.ParseEndpoint(peer.LocalAddr().String())
			if err == nil {
				err = bind.Send([][]byte{{byte(i)}}, to)
			}
			if err == nil {
				_ = peer.SetReadDeadline(time.Now().Add(10 * time.Second))
				_, _, err = peer.ReadFrom(make([]byte, 1))
			}
			if err != nil {
				t.Fatalf("packet %d to %s: %v", i, peer.LocalAddr(), err)
			}
		}
		if err := bind.Close(); err != nil {
			t.Fatal(err)
		}
	}
}
