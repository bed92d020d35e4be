package main

import (
	"bytes"
	"io"
	"math/rand/v2"
	"os"
	"strings"
	"testing"
	"time"

	"filippo.io/age"

	"github.com/heddle-net/heddle/cluster/backup"
)

// guessedPassphrases has files, and the passphrases that commit 3a4258f3 derived from them.
var guessedPassphrases = []struct{ name, file, passphrase string }{
	{"little endian with a mark", "\xff\xfek\x00\xfc\x00\r\x00\n\x00", "kü"},
	{"big endian with a mark", "\xfe\xff\x00k\x00\xfc\x00\n", "kü"},
	{"little endian", "k\x00\xfc\x00\r\x00\n\x00", "kü"},
	{"big endian", "\x00k\x00\xfc\x00\n", "kü"},
	{"a blank first line", "\r\x00\n\x00k\x00e\x00y\x00\n\x00", "key"},
	{"the byte of LF in a letter", "k\x00e\x00y\x00\x0a\x01s\x00\n\x00", "keyĊs"},
	{"odd length with a mark", "\xff\xfek\x00e\x00y\x00\n", "key"},
	{"odd length", "k\x00e\x00y\x00\n", "key"},
	{"repeated mark", "\xff\xfe\xff\xfek\x00\n\x00", "k"},
	{"repeated mark of UTF-8", "\ufeff\ufeffkey\n", "key"},
	{"mark of UTF-8 before UTF-16", "\ufeffk\x00e\x00y\x00s\x00!\x00\n\x00", "\uefbb\ubf6beys!"},
	{"lone surrogates", "\xff\xfe\x00\xdc\x00\xdck\x00\x00\xd8\n\x00", "\ufffd\ufffdk\ufffd"},
	{"binary like a mark", "\xfe\xff\x81\x07\xdd\x92\xde\x00\x13", "\u8107\ufffd\ufffd"},
	{"binary", "\x81\x00\r\xf3\n\x07", "\x81\x00\r\xf3"},
	{"too few Latin letters for the guess", "\x3f\x04\x30\x04\x40\x04\n\x00", "\x3f\x04\x30\x04\x40\x04"},
}

// writeOld writes the backup DIR/old, with a passphrase that is cheap to try.
func (s backupEnv) writeOld(passphrase string) {
	s.Helper()
	state, err := os.ReadFile("../../cluster/state/testdata/snapshot-level13.json")
	if err != nil {
		s.Fatal(err)
	}
	to, err := age.NewScryptRecipient(passphrase)
	if err != nil {
		s.Fatal(err)
	}
	to.SetWorkFactor(4)
	var old bytes.Buffer
	if _, err := backup.Write(&old, state, "old", time.Now(), to); err != nil {
		s.Fatal(err)
	}
	s.write("old", old.String(), 0o600)
}

func TestBackupsFromGuessedPassphrasesOpen(t *testing.T) {
	s := newBackupEnv(t)
	for _, c := range guessedPassphrases {
		s.writeOld(c.passphrase)
		for file, want := range map[string]int{c.file: 0, "another": 1} {
			s.write("pass", file, 0o600)
			for _, from := range []string{"DIR/pass", "-"} {
				if code, output := s.run(file, "backup --verify DIR/old --passphrase-file "+from); code != want {
					t.Errorf("%s: %q from %s: exit %d, want %d: %s", c.name, file, from, code, want, output)
				}
			}
		}
	}
}

// The rest of stdin may confirm a restore.
func TestExistingPassphraseLeavesRestOfInput(t *testing.T) {
	for _, line := range []string{"key\n", powershell("key"), powershell("key")[2:], "\x00k\x00\n"} {
		in := bytes.NewBufferString(line + "y\n")
		if _, err := readExistingPassphrase(in); err != nil || in.String() != "y\n" {
			t.Errorf("after %q, the unread input is %q, %v", line, in, err)
		}
	}
}

func TestRandomKeysAreNewPassphrases(t *testing.T) {
	s, random := newBackupEnv(t), rand.NewChaCha8([32]byte{})
	for i := range 64 {
		key := make([]byte, 32)
		_, _ = random.Read(key)
		key[i/2] = 0
		want, _, _ := strings.Cut(strings.TrimLeft(string(key), "\n"), "\n")
		for _, from := range []string{"-", s.write("pass", string(key), 0o600)} {
			if got, err := (&cli{in: bytes.NewReader(key), err: io.Discard}).passphrase(from, true); got != want || err != nil {
				t.Errorf("%q from %s: got %q, %v", key, from, got, err)
			}
		}
	}
}
