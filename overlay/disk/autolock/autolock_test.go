package autolock

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func TestSeal(t *testing.T) {
	secret := []byte(`{"caKey":"very secret"}`)
	l := New()
	for _, b := range [][]byte{secret, {0, 1, 2}, nil, bytes.Repeat(secret, 1000)} {
		s := l.Seal(b)
		if len(b) > 0 && bytes.Contains(s, b) {
			t.Errorf("%.40q contains the plaintext", s)
		}
		if got, err := l.Unseal(s); err != nil || !bytes.Equal(got, b) {
			t.Errorf("round trip of %.40q = %.40q, %v", b, got, err)
		}
	}
	var none *Lock
	if got := none.Seal(secret); !bytes.Equal(got, secret) {
		t.Errorf("Seal with a nil Lock = %q, want the plaintext", got)
	}
	if got, err := l.Unseal(secret); err != nil || !bytes.Equal(got, secret) {
		t.Errorf("Unseal of plaintext = %q, %v", got, err)
	}
	s := l.Seal(secret)
	for name, other := range map[string]*Lock{"no lock": nil, "another lock": New()} {
		if _, err := other.Unseal(s); err == nil {
			t.Errorf("Unseal succeeded with %s", name)
		}
	}
	s[len(s)/2] ^= 1
	if _, err := l.Unseal(s); err == nil {
		t.Error("a flipped bit was not detected")
	}
}

func TestUnlockKey(t *testing.T) {
	l, k := New(), NewKey()
	s := l.Seal([]byte("secret"))
	for name, tc := range map[string]struct{ wrappedWith, openedWith Key }{"locked": {k, k}, "open": {nil, nil}, "open, with a key": {nil, k}} {
		same, err := Open(l.WrappedKey(tc.wrappedWith), tc.openedWith)
		if err != nil {
			t.Errorf("%s: %v", name, err)
		} else if got, err := same.Unseal(s); string(got) != "secret" {
			t.Errorf("%s: %q %v", name, got, err)
		}
	}
	for name, k := range map[string]Key{"no key": nil, "another key": NewKey()} {
		if _, err := Open(l.WrappedKey(NewKey()), k); overlay.KindOf(err) != overlay.Denied {
			t.Errorf("%s: %v", name, err)
		}
	}
	if got, err := ParseKey(" " + strings.ToLower(k.Text()) + "\n"); err != nil || !bytes.Equal(got, k) {
		t.Errorf("ParseKey of a lowercase key with whitespace = %v, %v; want the key", got, err)
	}
	for _, bad := range []string{"", "SWMKEY-1-abc", k.Text()[1:], k.Text() + "A", k.Text()[:len(k.Text())-1]} {
		if _, err := ParseKey(bad); overlay.KindOf(err) != overlay.Invalid {
			t.Errorf("%q: %v", bad, err)
		}
	}
	if strings.Contains(fmt.Sprint(k), k.Text()[12:20]) {
		t.Error("String reveals the key")
	}
}
