package backup

import (
	"bytes"
	"flag"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"filippo.io/age"

	"github.com/heddle-net/heddle/overlay"
)

var update = flag.Bool("update", false, "rewrite the golden files; only for a format that was never released")

// goldenKey decrypts only the golden file that is encrypted to a key.
const goldenKey = "AGE-SECRET-KEY-12J2H0XEH84J4XUF7G72D0WC208HAHFHGRJWLS3WZKH9RG22N9KESU0ZHJK"

func snapshot(t *testing.T) []byte {
	t.Helper()
	b, err := os.ReadFile("../state/testdata/snapshot-level5.json")
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func write(t *testing.T, to ...age.Recipient) []byte {
	t.Helper()
	var b bytes.Buffer
	if _, err := Write(&b, snapshot(t), "v1.2.3", time.Unix(1900000000, 5), to...); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func open(b []byte, keys ...age.Identity) (Header, []byte, error) {
	f, err := ReadHeader(bytes.NewReader(b))
	if err != nil {
		return Header{}, nil, err
	}
	s, _, err := f.Snapshot(keys...)
	return f.Header, s, err
}

// passphrase uses a low scrypt work factor to keep the tests fast.
func passphrase(t *testing.T, s string) (age.Recipient, age.Identity) {
	t.Helper()
	to, err := age.NewScryptRecipient(s)
	if err != nil {
		t.Fatal(err)
	}
	to.SetWorkFactor(4)
	identities, err := age.NewScryptIdentity(s)
	if err != nil {
		t.Fatal(err)
	}
	return to, identities
}

func keyPair(t *testing.T) *age.X25519Identity {
	t.Helper()
	//lint:ignore SA1019 users have such keys
	k, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	return k
}

// All later builds must be able to read the golden files.
func TestGolden(t *testing.T) {
	key, err := age.ParseX25519Identity(goldenKey)
	if err != nil {
		t.Fatal(err)
	}
	to, identities := passphrase(t, "correct horse battery staple")
	for lock, c := range map[Lock]struct {
		to         []age.Recipient
		identities []age.Identity
	}{
		Open: {}, Keys: {[]age.Recipient{key.Recipient()}, []age.Identity{key}}, Passphrase: {[]age.Recipient{to}, []age.Identity{identities}},
	} {
		path := filepath.Join("testdata", "backup-v1-"+string(lock))
		if *update {
			if err := os.WriteFile(path, write(t, c.to...), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		b, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		h, s, err := open(b, c.identities...)
		if err != nil || !bytes.Equal(s, snapshot(t)) {
			t.Errorf("%s: %d bytes, %v", path, len(s), err)
		}
		want := Header{
			V: 1, Heddle: "v1.2.3", Cluster: h.Cluster, Epoch: 1, Revision: h.Revision, Level: 5,
			Made: time.Unix(1900000000, 0).UTC(), Lock: lock,
		}
		if h != want || h.Cluster == "" || h.Revision == 0 {
			t.Errorf("%s: header = %+v", path, h)
		}
	}
}

func TestBadFiles(t *testing.T) {
	key := keyPair(t)
	to, _ := passphrase(t, "right")
	_, wrong := passphrase(t, "wrong")
	plain, withKey, withPassphrase := write(t), write(t, key.Recipient()), write(t, to)
	changed := func(old, new string) []byte { return bytes.Replace(plain, []byte(old), []byte(new), 1) }
	var foreign bytes.Buffer
	w, err := age.Encrypt(&foreign, key.Recipient())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := io.WriteString(w, "a letter"); err != nil || w.Close() != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		name       string
		file       []byte
		identities age.Identity
		wantErr    string
	}{
		{"wrong passphrase", withPassphrase, wrong, "incorrect passphrase"},
		{"other key", withKey, keyPair(t), "other keys"},
		{"empty", nil, key, "not a heddle backup"},
		{"text file", []byte("hello\nworld\n"), key, "not a heddle backup"},
		{"long binary", bytes.Repeat([]byte{7}, 10000), key, "not a heddle backup"},
		{"another age file", foreign.Bytes(), key, "encrypted with age but is not a heddle backup"},
		{"another age file after a valid header", append(bytes.SplitAfter(withKey, []byte("\n"))[0], foreign.Bytes()...), key, "corrupt"},
		{"later format", changed(`"v":1`, `"v":2`), key, "backup version 2 is not supported"},
		{"later level", changed(`"level":5`, `"level":99`), key, "feature level 99, but this build supports 1 to"},
		{"modified header", changed(`"epoch":1`, `"epoch":7`), key, "header was modified"},
		{"truncated in the header", plain[:40], key, "truncated"},
		{"truncated after the header", plain[:bytes.IndexByte(plain, '\n')+1], key, "truncated"},
		{"trailing data", append(bytes.Clone(plain), "more"...), key, "corrupt"},
	} {
		_, s, err := open(c.file, c.identities)
		if s != nil || err == nil || !strings.Contains(err.Error(), c.wantErr) || overlay.KindOf(err) == overlay.Internal {
			t.Errorf("%s: %d bytes, %v; want an error containing %q", c.name, len(s), err, c.wantErr)
		}
	}
	if _, err := Write(io.Discard, []byte(`{"v":1,"level":1}`), "", time.Now()); err == nil {
		t.Error("a state without a cluster was backed up")
	}
}

// A truncated or modified backup either fails to open or yields the original state.
func TestCorruptionIsDetected(t *testing.T) {
	key, want := keyPair(t), snapshot(t)
	for name, b := range map[string][]byte{"open": write(t), "encrypted": write(t, key.Recipient())} {
		for i := range b {
			flipped := bytes.Clone(b)
			flipped[i] ^= 1 << (i % 8)
			if _, s, err := open(flipped, key); err == nil && !bytes.Equal(s, want) {
				t.Errorf("%s: a flipped bit in byte %d was not detected", name, i)
			}
			if i%7 == 0 {
				if _, _, err := open(b[:i], key); err == nil {
					t.Errorf("%s: the first %d of %d bytes were accepted as a backup", name, i, len(b))
				}
			}
		}
	}
}
