package overlay

import (
	"bytes"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/json"
	"flag"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, "rewrite the golden files (only for formats that were never released)")

func privateKey(name string) ed25519.PrivateKey {
	h := sha256.Sum256([]byte(name))
	return ed25519.NewKeyFromSeed(h[:])
}

func publicKey(name string) ed25519.PublicKey { return privateKey(name).Public().(ed25519.PublicKey) }

var (
	testPlace = Place{Cluster: "c0ffee", Epoch: 1}
	nodeA     = NodeID(strings.Repeat("a", 32))
	nodeB     = NodeID(strings.Repeat("b", 32))
	blueID    = NetworkID(strings.Repeat("1", 32))
	webID     = EndpointID(strings.Repeat("e", 32))
)

func addr(s string) netip.Addr { return netip.MustParseAddr(s) }

func lease() Lease {
	return Lease{
		V: 1, Place: testPlace, Network: blueID, Node: nodeA, Key: publicKey("a"), Index: 9,
		Grants: []GrantedRange{{addr("10.1.0.2"), addr("10.1.0.9"), 7}, {addr("fd00::2"), addr("fd00::9"), 7}, {addr("10.1.0.20"), addr("10.1.0.20"), 9}},
	}
}

func identity() Identity {
	return Identity{V: 1, Place: testPlace, Node: nodeA, Key: publicKey("a"), Number: 3}
}

func nodeRecord() NodeRecord {
	return NodeRecord{
		V: 1, Place: testPlace, Node: nodeA, Number: 5, Name: "a", Control: netip.MustParseAddrPort("192.0.2.1:5377"),
		Gossip: netip.MustParseAddrPort("192.0.2.1:5378"), DataPath4: addr("192.0.2.1"), DataPath6: addr("2001:db8::1"), MTU: 1500,
		Hello: Hello{Version: "0.1.0", Reads: map[string]Range{"record": {1, 1}}},
	}
}

func record() Record {
	return Record{
		V: 1, Place: testPlace, Network: blueID, Endpoint: webID, Owner: nodeA, Incarnation: 1, Number: 4, Workload: "web",
		MAC: MAC{2, 0, 0, 0, 0, 1}, IPs: []netip.Addr{addr("10.1.0.2"), addr("fd00::2")}, Names: []string{"web", "www"}, Service: "shop",
		Labels: map[string]string{"tier": "front"}, Health: "ok", Lease: strings.Repeat("0", 64),
	}
}

func tombstone() Record {
	return Record{V: 1, Place: testPlace, Network: blueID, Endpoint: webID, Owner: nodeA, Incarnation: 1, Number: 5, Deleted: true}
}

func floor() Record {
	r := tombstone()
	r.Number, r.Floor = 9, 5
	return r
}

func release() Release {
	return Release{V: 1, Place: testPlace, Network: blueID, Node: nodeA, Grants: lease().Grants[:1]}
}

func signed(t testing.TB, d Domain, key string, body any) Signed {
	t.Helper()
	s, err := Sign(d, privateKey(key), body)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func signBytes(d Domain, key string, body []byte) []byte {
	return ed25519.Sign(privateKey(key), signedBytes(d, body))
}

func testTrust(t testing.TB) Trust {
	t.Helper()
	k, err := CertifyRingKey(privateKey("ca"), testPlace, publicKey("signing"))
	if err != nil {
		t.Fatal(err)
	}
	return Trust{Place: testPlace, CA: publicKey("ca"), Ring: []RingKey{k}, Removed: map[NodeID]bool{}}
}

// statements returns one signed statement of each kind, keyed by the name of its golden file.
func statements(t testing.TB) map[string]Signed {
	return map[string]Signed{
		"lease-v1":       signed(t, DomainLease, "signing", lease()),
		"identity-v1":    signed(t, DomainIdentity, "signing", identity()),
		"removal-v1":     signed(t, DomainRemoval, "signing", Removal{V: 1, Place: testPlace, Node: nodeB, Index: 11}),
		"node-record-v1": signed(t, DomainNodeRecord, "a", nodeRecord()),
		"record-v1":      signed(t, DomainRecord, "a", record()),
		"tombstone-v1":   signed(t, DomainRecord, "a", tombstone()),
		"floor-v1":       signed(t, DomainRecord, "a", floor()),
		"release-v1":     signed(t, DomainRelease, "a", release()),
		"ring-key-v1":    testTrust(t).Ring[0].Cert,
	}
}

func golden(t *testing.T, name string, got []byte) []byte {
	t.Helper()
	path := filepath.Join("testdata", name)
	if *update {
		if err := os.WriteFile(path, got, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(got, want) {
		t.Errorf("%s:\n%s\nwant\n%s", path, got, want)
	}
	return want
}

// TestGoldenStatements pins the bytes of each signed statement and checks that the stored ones
// still verify. Each file has the body on a separate line for readability.
func TestGoldenStatements(t *testing.T) {
	stored := map[string]Signed{}
	for name, s := range statements(t) {
		encoded, err := json.Marshal(s)
		if err != nil {
			t.Fatal(err)
		}
		file := golden(t, name+".txt", append(append(append([]byte{}, s.Body...), '\n'), append(encoded, '\n')...))
		_, line, _ := bytes.Cut(file, []byte("\n"))
		var decoded Signed
		if err := json.Unmarshal(line, &decoded); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		stored[name] = decoded
	}
	tr := testTrust(t)
	tr.Ring[0].Cert = stored["ring-key-v1"]
	if err := tr.CheckRing(); err != nil {
		t.Error(err)
	}
	if _, err := tr.CheckRemoval(stored["removal-v1"]); err != nil {
		t.Error(err)
	}
	if _, _, err := tr.CheckNode(SignedNode{stored["identity-v1"], stored["node-record-v1"]}); err != nil {
		t.Error(err)
	}
	if _, err := tr.CheckRelease(stored["release-v1"], nodeA, publicKey("a")); err != nil {
		t.Error(err)
	}
	for _, r := range []string{"record-v1", "tombstone-v1", "floor-v1"} {
		if _, err := tr.CheckRecord(stored[r], stored["lease-v1"]); err != nil {
			t.Errorf("%s: %v", r, err)
		}
	}
}
