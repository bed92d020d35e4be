package overlay

import (
	"bytes"
	"encoding/json"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

func wantErr(t *testing.T, err error, kind Kind, substr string) {
	t.Helper()
	if substr == "" {
		if err != nil {
			t.Errorf("unexpected error: %v", err)
		}
		return
	}
	if err == nil || KindOf(err) != kind || !strings.Contains(err.Error(), substr) {
		t.Errorf("error %v (%s), want %q (%s)", err, KindOf(err), substr, kind)
	}
}

func TestCheckRecord(t *testing.T) {
	for _, tc := range []struct {
		name   string
		record func(*Record)
		lease  func(*Lease)
		signer [2]string // keys that sign the record and the lease
		trust  func(*Trust)
		kind   Kind
		substr string
	}{
		{name: "valid"},
		{name: "tombstone", record: func(r *Record) { *r = tombstone() }},
		{name: "signed by another node", signer: [2]string{"b", "signing"}, kind: Denied, substr: "invalid signature"},
		{name: "lease signed by a node", signer: [2]string{"a", "a"}, kind: Denied, substr: "unknown signing key"},
		{name: "lease signed by an uncertified key", signer: [2]string{"a", "other"}, kind: Denied, substr: "unknown signing key"},
		{name: "outside the lease", record: func(r *Record) { r.IPs[0] = addr("10.1.0.10") }, kind: Denied, substr: "10.1.0.10 is outside the lease"},
		{name: "IPv4 inside IPv6", record: func(r *Record) { r.IPs[0] = addr("::ffff:10.1.0.2") }, kind: Denied, substr: "outside the lease"},
		{name: "other owner", record: func(r *Record) { r.Owner = nodeB }, kind: Denied, substr: "does not match the lease"},
		{name: "other network", record: func(r *Record) { r.Network = NetworkID(strings.Repeat("2", 32)) }, kind: Denied, substr: "does not match the lease"},
		{name: "other cluster", record: func(r *Record) { r.Cluster = "beef" }, kind: Denied, substr: "cluster beef"},
		{name: "other epoch of the lease", lease: func(l *Lease) { l.Epoch = 2 }, kind: Denied, substr: "epoch 2"},
		{name: "later version", record: func(r *Record) { r.V = 2 }, kind: Unread, substr: "record version 2"},
		{name: "later version of the lease", lease: func(l *Lease) { l.V = 2 }, kind: Unread, substr: "lease version 2"},
		{name: "lease without a key", lease: func(l *Lease) { l.Key = nil }, kind: Invalid, substr: "missing node key"},
		{name: "removed owner", trust: func(t *Trust) { t.Removed[nodeA] = true }, kind: Denied, substr: "was removed"},
		{name: "no number", record: func(r *Record) { r.Number = 0 }, kind: Invalid, substr: "missing number"},
		{name: "no incarnation", record: func(r *Record) { r.Incarnation = 0 }, kind: Invalid, substr: "missing number"},
		{name: "floor", record: func(r *Record) { *r = floor() }},
		{name: "floor not below number", record: func(r *Record) { r.Floor = r.Number }, kind: Invalid, substr: "floor"},
		{name: "malformed endpoint", record: func(r *Record) { r.Endpoint = "../../etc" }, kind: Invalid, substr: "malformed ID"},
		{name: "multicast MAC", record: func(r *Record) { r.MAC[0] = 1 }, kind: Invalid, substr: "unicast"},
		{name: "no MAC", record: func(r *Record) { r.MAC = MAC{} }},
		{name: "no address", record: func(r *Record) { r.IPs = nil }, kind: Invalid, substr: "no address"},
		{name: "address twice", record: func(r *Record) { r.IPs = append(r.IPs, r.IPs[0]) }, kind: Invalid, substr: "duplicate address"},
		{name: "malformed long name", record: func(r *Record) { r.LongNames = []string{strings.Repeat("x", 64)} }, kind: Invalid, substr: "malformed name"},
		{name: "malformed name", record: func(r *Record) { r.Workload = "a b" }, kind: Invalid, substr: "workload"},
		{name: "malformed alias", record: func(r *Record) { r.Names = append(r.Names, "a\nb") }, kind: Invalid, substr: "name"},
		{name: "control characters in health", record: func(r *Record) { r.Health = "unhealthy: \x1b[2J\n" }, kind: Invalid, substr: "health"},
		{name: "health too long", record: func(r *Record) { r.Health = strings.Repeat("x", 600) }, kind: Invalid, substr: "health"},
		{name: "unhealthy", record: func(r *Record) { r.Health = "unhealthy: …10.0.0.2:80: connection refused" }},
		{name: "maximum number of names", record: func(r *Record) { r.Names = slices.Repeat([]string{"a"}, maxNames) }},
		{name: "too many names", record: func(r *Record) { r.Names = slices.Repeat([]string{"a"}, maxNames+1) }, kind: Invalid, substr: "node " + nodeA.Short() + " has 65 names; at most 64"},
		{name: "tombstone with addresses", record: func(r *Record) { r.Deleted = true }, kind: Invalid, substr: "tombstone"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			r, l, tr := record(), lease(), testTrust(t)
			if tc.record != nil {
				tc.record(&r)
			}
			if tc.lease != nil {
				tc.lease(&l)
			}
			if tc.trust != nil {
				tc.trust(&tr)
			}
			if tc.signer[0] == "" {
				tc.signer = [2]string{"a", "signing"}
			}
			c, err := tr.CheckRecord(signed(t, DomainRecord, tc.signer[0], r), signed(t, DomainLease, tc.signer[1], l))
			wantErr(t, err, tc.kind, tc.substr)
			if tc.substr == "" && len(c.Granted) != len(r.IPs) {
				t.Errorf("claim has grant indexes %v, want one per address", c.Granted)
			}
		})
	}
}

// TestDomainSeparation checks that a statement verifies only as its own kind.
func TestDomainSeparation(t *testing.T) {
	tr := testTrust(t)
	for name, s := range statements(t) {
		for kind, check := range map[string]func(Signed) error{
			"lease":    func(s Signed) error { _, err := tr.CheckLease(s); return err },
			"identity": func(s Signed) error { _, err := tr.CheckIdentity(s); return err },
			"removal":  func(s Signed) error { _, err := tr.CheckRemoval(s); return err },
		} {
			if err := check(s); (err == nil) != (name == kind+"-v1") {
				t.Errorf("%s as %s: %v", name, kind, err)
			}
		}
	}
}

func TestCheckNode(t *testing.T) {
	for _, tc := range []struct {
		name     string
		record   func(*NodeRecord)
		identity func(*Identity)
		signer   string
		kind     Kind
		substr   string
	}{
		{name: "valid", signer: "a"},
		{name: "signed by another node", signer: "b", kind: Denied, substr: "invalid signature"},
		{name: "identity of another node", signer: "b", identity: func(i *Identity) { i.Node, i.Key = nodeB, publicKey("b") }, kind: Invalid, substr: "does not match the identity"},
		{name: "without data path", signer: "a", record: func(r *NodeRecord) { r.DataPath4, r.DataPath6 = netip.Addr{}, netip.Addr{} }, kind: Invalid, substr: "data-path"},
		{name: "without number", signer: "a", record: func(r *NodeRecord) { r.Number = 0 }, kind: Invalid, substr: "number"},
		{name: "wrong epoch", signer: "a", record: func(r *NodeRecord) { r.Epoch = 7 }, kind: Denied, substr: "epoch 7"},
		{name: "newline in name", signer: "a", record: func(r *NodeRecord) { r.Name = "a\nb" }, kind: Invalid, substr: "malformed name"},
		{name: "too many routes", signer: "a", record: func(r *NodeRecord) { r.Routes = make([]netip.Prefix, MaxRoutes+1) }, kind: Invalid, substr: "65 routes; at most 64"},
		{name: "too many formats", signer: "a", record: func(r *NodeRecord) {
			r.Hello.Reads = map[string]Range{}
			for i := range maxFormats + 1 {
				r.Hello.Reads[strings.Repeat("f", i+1)] = Range{}
			}
		}, kind: Invalid, substr: "65 formats"},
		{name: "broadcast gossip address", signer: "a", record: func(r *NodeRecord) { r.Gossip = netip.MustParseAddrPort("255.255.255.255:5378") }, kind: Invalid, substr: "not a unicast address"},
		{name: "multicast data-path address", signer: "a", record: func(r *NodeRecord) { r.DataPath6 = addr("ff02::1") }, kind: Invalid, substr: "not a unicast address"},
		{name: "identity without key", signer: "a", identity: func(i *Identity) { i.Key = nil }, kind: Invalid, substr: "malformed"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			r, i := nodeRecord(), identity()
			if tc.record != nil {
				tc.record(&r)
			}
			if tc.identity != nil {
				tc.identity(&i)
			}
			_, _, err := testTrust(t).CheckNode(SignedNode{signed(t, DomainIdentity, "signing", i), signed(t, DomainNodeRecord, tc.signer, r)})
			wantErr(t, err, tc.kind, tc.substr)
		})
	}
}

func TestCheckRing(t *testing.T) {
	for _, tc := range []struct {
		name   string
		f      func(*Trust)
		substr string
	}{
		{"valid", func(*Trust) {}, ""},
		{"wrong CA", func(t *Trust) { t.CA = publicKey("x") }, "invalid signature"},
		{"no CA", func(t *Trust) { t.CA = nil }, "invalid signature"},
		{"wrong cluster", func(t *Trust) { t.Cluster = "beef" }, "not certified"},
		{"another key", func(t *Trust) { t.Ring[0].Public = publicKey("x") }, "not certified"},
		{"another ID", func(t *Trust) { t.Ring[0].ID = "x" }, "not certified"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			tr := testTrust(t)
			tc.f(&tr)
			wantErr(t, tr.CheckRing(), Denied, tc.substr)
		})
	}
}

// TestBitFlipIsRejected flips one bit anywhere in a record or its lease.
func TestBitFlipIsRejected(t *testing.T) {
	tr := testTrust(t)
	valid := statements(t)
	rapid.Check(t, func(t *rapid.T) {
		rec, l := valid["record-v1"], valid["lease-v1"]
		s := rapid.SampledFrom([]*Signed{&rec, &l}).Draw(t, "which")
		b := rapid.SampledFrom([]*[]byte{&s.Body, &s.Sig}).Draw(t, "part")
		*b = bytes.Clone(*b)
		i := rapid.IntRange(0, len(*b)*8-1).Draw(t, "bit")
		(*b)[i/8] ^= 1 << (i % 8)
		if _, err := tr.CheckRecord(rec, l); err == nil {
			t.Fatal("accepted a statement with a flipped bit")
		}
	})
}

func TestUnknownFieldsSurvive(t *testing.T) {
	type later struct {
		Record
		Colour string `json:"colour"`
	}
	s := signed(t, DomainRecord, "a", later{record(), "red"})
	c, err := testTrust(t).CheckRecord(s, signed(t, DomainLease, "signing", lease()))
	if err != nil || !bytes.Contains(c.Signed.Body, []byte(`"colour":"red"`)) {
		t.Errorf("%v: %s", err, c.Signed.Body)
	}
}

func TestSignBounds(t *testing.T) {
	big := record()
	big.Labels = map[string]string{"x": strings.Repeat("y", MaxStatement)}
	_, err := Sign(DomainRecord, privateKey("a"), big)
	wantErr(t, err, Invalid, "at most 16384")
	s := signed(t, DomainRecord, "a", record())
	s.Body = append(s.Body, bytes.Repeat([]byte(" "), MaxStatement)...)
	_, err = testTrust(t).CheckRecord(s, signed(t, DomainLease, "signing", lease()))
	wantErr(t, err, Invalid, "too large")
}

// TestBeats checks that any two different claims to one address are strictly ordered.
func TestBeats(t *testing.T) {
	a := addr("10.1.0.2")
	claim := func(t *rapid.T, name string) Claim {
		r := record()
		r.Owner = rapid.SampledFrom([]NodeID{nodeA, nodeB}).Draw(t, name+" owner")
		r.Epoch = rapid.Uint64Range(1, 2).Draw(t, name+" epoch")
		r.Incarnation, r.Number = rapid.Uint64Range(1, 2).Draw(t, name+" incarnation"), rapid.Uint64Range(1, 3).Draw(t, name+" number")
		granted := uint64(10) // one Raft index grants an address to only one node
		if r.Owner == nodeB {
			granted = 20
		}
		return Claim{Record: r, Granted: []uint64{granted + r.Epoch, 1}}
	}
	rapid.Check(t, func(t *rapid.T) {
		x, y, z := claim(t, "x"), claim(t, "y"), claim(t, "z")
		same := x.Record.Owner == y.Record.Owner && x.Record.Version() == y.Record.Version()
		if x.Beats(y, a) == y.Beats(x, a) && !same {
			t.Fatal("both claims win, or neither does")
		}
		if x.Record.Owner == y.Record.Owner && y.Record.Owner == z.Record.Owner && x.Beats(y, a) && y.Beats(z, a) && !x.Beats(z, a) {
			t.Fatal("not transitive")
		}
	})
}

// FuzzStatement checks that verifying arbitrary bodies and signatures never panics, and accepts
// only statements that were signed.
func FuzzStatement(f *testing.F) {
	for _, s := range statements(f) {
		f.Add([]byte(s.Body), s.Sig)
	}
	tr := testTrust(f)
	valid := statements(f)
	f.Fuzz(func(t *testing.T, body, sig []byte) {
		for _, key := range []KeyID{KeyIDOf(publicKey("signing")), KeyIDOf(publicKey("a"))} {
			s := Signed{Key: key, Body: body, Sig: sig}
			_, errL := tr.CheckLease(s)
			_, errI := tr.CheckIdentity(s)
			_, errR := tr.CheckRemoval(s)
			_, errC := tr.CheckRecord(s, valid["lease-v1"])
			_, _, errN := tr.CheckNode(SignedNode{valid["identity-v1"], s})
			known := slices.ContainsFunc([]string{"lease-v1", "identity-v1", "removal-v1", "record-v1", "tombstone-v1", "floor-v1", "node-record-v1"}, func(n string) bool { return bytes.Equal(valid[n].Body, body) })
			if (errL == nil || errI == nil || errR == nil || errC == nil || errN == nil) && !known {
				t.Fatalf("accepted unsigned statement %s", body)
			}
		}
		// Sign the same bytes with valid keys, so that they also reach the decoder.
		own := Signed{Key: KeyIDOf(publicKey("a")), Body: body, Sig: signBytes(DomainRecord, "a", body)}
		if c, err := tr.CheckRecord(own, valid["lease-v1"]); err == nil {
			for i, ip := range c.Record.IPs {
				if g, ok := lease().Granted(ip); !ok || g != c.Granted[i] {
					t.Fatalf("accepted address %s outside the lease", ip)
				}
			}
			if _, err := json.Marshal(c); err != nil {
				t.Fatal(err)
			}
		}
		l := Signed{Key: KeyIDOf(publicKey("signing")), Body: body, Sig: signBytes(DomainLease, "signing", body)}
		if l, err := tr.CheckLease(l); err == nil {
			l.Granted(addr("10.1.0.2"))
		}
	})
}
