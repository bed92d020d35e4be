package punch

import (
	"bytes"
	"crypto/ed25519"
	"errors"
	"net/netip"
	"reflect"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

var (
	nodeA = overlay.NodeID(strings.Repeat("a", 32))
	nodeB = overlay.NodeID(strings.Repeat("b", 32))
	at    = netip.MustParseAddrPort

	testKey  = Key{1, 2, 3}
	messages = []Message{
		{Kind: Ping, From: nodeA, To: nodeB, Nonce: 1},
		{Kind: Ping, From: nodeA, To: nodeB, Device: 1, Nonce: 1 << 63, Full: true},
		{Kind: Pong, From: nodeA, To: nodeB, Nonce: 2, Addr: at("[2001:db8::1]:5379")},
		{
			Kind: Offer, From: nodeA, To: nodeB, Nonce: 3, Ack: 4, NAT: Symmetric, Addr: at("203.0.113.1:40000"),
			Local: []netip.AddrPort{at("10.0.0.1:5379"), at("[fd00::1]:5379")},
		},
	}
)

func keyOfA(id overlay.NodeID) (Key, bool) { return testKey, id == nodeA }

func TestMessagesRoundTrip(t *testing.T) {
	for _, want := range messages {
		b := want.Marshal(testKey)
		if got, err := Parse(b, nodeB, keyOfA); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("Parse = %+v, %v; want %+v", got, err, want)
		}
		if reply := want.Reply(at("203.0.113.1:1")).Marshal(testKey); len(reply) > len(b) {
			t.Errorf("the reply has %d bytes, and the request only %d", len(reply), len(b))
		}
	}
}

func TestForgedMessagesAreRejected(t *testing.T) {
	good := messages[3].Marshal(testKey)
	for i := range good {
		changed := bytes.Clone(good)
		changed[i] ^= 1
		if _, err := Parse(changed, nodeB, keyOfA); err == nil {
			t.Errorf("accepted a message in which byte %d was changed", i)
		}
		if _, err := Parse(good[:i], nodeB, keyOfA); err == nil {
			t.Errorf("accepted the first %d bytes of a message", i)
		}
	}
	anyKey := func(overlay.NodeID) (Key, bool) { return testKey, true }
	if _, err := Parse(good, nodeA, anyKey); !errors.Is(err, errForged) {
		t.Errorf("a message that returned to its sender: got %v, want %v", err, errForged)
	}
	removed := func(overlay.NodeID) (Key, bool) { return testKey, false }
	if _, err := Parse(good, nodeB, removed); !errors.Is(err, errForged) {
		t.Errorf("a message from a removed node: got %v, want %v", err, errForged)
	}
}

func TestUnusableCandidatesAreDropped(t *testing.T) {
	m := Message{Kind: Offer, From: nodeA, To: nodeB, Addr: at("127.0.0.1:53"), Local: []netip.AddrPort{
		at("169.254.1.1:80"), at("224.0.0.1:1"), at("255.255.255.255:1"), at("[::1]:1"), at("10.0.0.1:0"), at("10.0.0.1:1"),
	}}
	got, err := Parse(m.Marshal(testKey), nodeB, keyOfA)
	if err != nil || got.Addr.IsValid() || len(got.Local) != 1 {
		t.Errorf("Parse = %+v, %v; want only the last address", got, err)
	}
}

func TestSharedKey(t *testing.T) {
	key := func(own, peer byte) Key {
		t.Helper()
		private := func(b byte) ed25519.PrivateKey { return ed25519.NewKeyFromSeed(bytes.Repeat([]byte{b}, 32)) }
		k, err := SharedKey(private(own), private(peer).Public().(ed25519.PublicKey))
		if err != nil {
			t.Fatal(err)
		}
		return k
	}
	if key(1, 2) != key(2, 1) {
		t.Error("two nodes derive different keys")
	}
	if key(1, 2) == key(1, 3) {
		t.Error("two pairs of nodes have the same key")
	}
	own, lowOrder := ed25519.NewKeyFromSeed(make([]byte, 32)), append([]byte{1}, make([]byte, 31)...)
	for _, invalid := range [][]byte{nil, lowOrder} {
		if _, err := SharedKey(own, invalid); err == nil {
			t.Errorf("accepted the public key %x", invalid)
		}
	}
}

// FuzzParse also authenticates its input, as a compromised member could, and passes the result to a
// path.
func FuzzParse(f *testing.F) {
	for _, m := range messages {
		b := m.Marshal(testKey)
		f.Add(b[:len(b)-macSize])
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		_, _ = Parse(body, nodeB, keyOfA)
		m, err := Parse(append(bytes.Clone(body), testKey.mac(body)...), nodeB, keyOfA)
		if err != nil {
			return
		}
		if again, err := Parse(m.Marshal(testKey), nodeB, keyOfA); err != nil || !reflect.DeepEqual(again, m) {
			t.Errorf("%+v became %+v, %v", m, again, err)
		}
		for _, from := range []netip.AddrPort{{}, at("203.0.113.1:5379")} {
			p := NewPath(m.Nonce)
			if out := p.Receive(start, m, from); len(out) > 2*(MaxLocal+1)+1 || p.Direct().IsValid() {
				t.Errorf("%+v caused %d packets and the path %v", m, len(out), p.Direct())
			}
		}
	})
}
