package main

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"filippo.io/age"

	"github.com/heddle-net/heddle/overlay"
)

const secretPhrase = "correct horse battery staple" // must never appear in any output

func (d fakeCluster) Backup(context.Context) (overlay.Backup, error) {
	b, err := os.ReadFile("../../cluster/state/testdata/snapshot-level5.json")
	return overlay.Backup{State: b, Alone: d.neverConnected, Age: 200 * time.Second}, err
}

func (d *fakeDaemon) Restore(_ context.Context, r overlay.RestoreRequest) (overlay.Recovery, error) {
	if !d.notMember {
		return overlay.Recovery{}, overlay.Errorf(overlay.Exists, "this node is already in a cluster; run `heddle leave` first")
	}
	if want, _ := (fakeCluster{d}).Backup(context.Background()); !bytes.Equal(r.State, want.State) {
		return overlay.Recovery{}, errors.New("the state differs from the backup")
	}
	return overlay.Recovery{Epoch: 2, Removed: []string{"beta-old"}}, nil
}

// backupEnv is a directory with secret files, and a fake daemon.
type backupEnv struct {
	*testing.T
	*fakeDaemon
	dir string
}

func newBackupEnv(t *testing.T) backupEnv {
	s := backupEnv{t, startFake(t), t.TempDir()}
	s.write("pass", secretPhrase+"\n", 0o600)
	return s
}

func (s backupEnv) write(name, text string, mode fs.FileMode) string {
	s.Helper()
	path := filepath.Join(s.dir, name)
	if err := os.WriteFile(path, []byte(text), mode); err != nil {
		s.Fatal(err)
	}
	return path
}

// run runs a command line with DIR replaced by the directory, and returns stdout and stderr
// combined.
func (s backupEnv) run(stdin, line string) (code int, output string) {
	s.Helper()
	code, out, err := s.exec(s.Context(), stdin, nil, strings.Fields(strings.ReplaceAll(line, "DIR", s.dir))...)
	if output = out + err; strings.Contains(output, secretPhrase) || strings.Contains(output, "AGE-SECRET-KEY-") {
		s.Errorf("heddle %s printed a secret: %s", line, output)
	}
	return code, output
}

func (s backupEnv) files() (names []string) {
	all, err := os.ReadDir(s.dir)
	if err != nil {
		s.Fatal(err)
	}
	for _, e := range all {
		names = append(names, e.Name())
	}
	return names
}

// Each kind of encryption can be verified and restored, and only the owner can read the file.
func TestBackupAndRestore(t *testing.T) {
	s := newBackupEnv(t)
	//lint:ignore SA1019 users have such keys
	key, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	s.write("key", "# mine\n"+key.String()+"\n", 0o600)
	for _, c := range []struct{ name, encrypt, decrypt string }{
		{"a", "--passphrase-file DIR/pass", "--passphrase-file DIR/pass"},
		{"b", "--recipient " + key.Recipient().String(), "--identity DIR/key"},
		{"c", "--plain", ""},
	} {
		if code, output := s.run("", "backup DIR/"+c.name+" "+c.encrypt); code != 0 || !strings.Contains(output, " contains a backup of cluster ") {
			t.Fatalf("backup %s: exit %d, %s", c.encrypt, code, output)
		}
		if st, err := os.Stat(filepath.Join(s.dir, c.name)); err != nil || st.Mode() != 0o600 {
			t.Errorf("backup %s: mode %v, %v; want 0600", c.encrypt, st.Mode(), err)
		}
		if c.name == "a" { // use a fixture that is cheaper to decrypt
			b, err := os.ReadFile("../../cluster/backup/testdata/backup-v1-passphrase")
			if err != nil {
				t.Fatal(err)
			}
			s.write(c.name, string(b), 0o600)
		}
		code, output := s.run("", "backup --verify DIR/"+c.name+" "+c.decrypt)
		for _, want := range []string{"epoch 1", "created    2030-", "networks   ", "services   ", "managers   ", "workers    "} {
			if code != 0 || !strings.Contains(output, want) {
				t.Errorf("verify %s: exit %d, and %q is not in\n%s", c.decrypt, code, want, output)
			}
		}
		s.notMember = true
		code, output = s.run("y\n", "restore DIR/"+c.name+" "+c.decrypt)
		if code != 0 || !strings.Contains(output, "beta-old: unreachable") || !strings.Contains(output, "in epoch 2") {
			t.Errorf("restore %s: exit %d, %s", c.decrypt, code, output)
		}
		s.notMember = false
	}
	code, archive, output := s.exec(t.Context(), "", nil, "backup", "-", "--plain")
	if code != 0 || output != "" {
		t.Errorf("to stdout: exit %d, %s", code, output)
	}
	if code, output := s.run(archive, "backup - --verify"); code != 0 || !strings.Contains(output, "epoch 1") {
		t.Errorf("from stdin: exit %d, %s", code, output)
	}
	s.notMember = true
	if code, output := s.run(secretPhrase+"\ny\n", "restore DIR/a --passphrase-file -"); code != 0 || !strings.Contains(output, "in epoch 2") {
		t.Errorf("with passphrase and answer from stdin: exit %d, %s", code, output)
	}
	for _, answer := range []string{"", "n\n"} {
		s.takeRequests()
		if _, output := s.run(answer, "restore DIR/c"); strings.Contains(output, "in epoch 2. ") || len(s.takeRequests()) != 1 {
			t.Errorf("answer %q must cancel the restore; got %s", answer, output)
		}
	}
}

func TestBackupErrors(t *testing.T) {
	s := newBackupEnv(t)
	if code, output := s.run("", "backup DIR/good --plain"); code != 0 {
		t.Fatal(output)
	}
	if code, output := s.run("", "backup DIR/locked --recipient age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p"); code != 0 {
		t.Fatal(output)
	}
	s.write("open", secretPhrase, 0o640)
	s.write("none", "\n", 0o600)
	s.write("text", "hello\n", 0o600)
	before := s.files()
	for _, c := range []struct {
		line, output string
		code         int
	}{
		{"backup DIR/x", "no terminal", 1},
		{"backup DIR/x --passphrase-file DIR/open", "chmod 600", 1},
		{"backup DIR/x --passphrase-file DIR/none", "passphrase is empty", 1},
		{"backup DIR/x --passphrase-file DIR/missing", "no such file", 1},
		{"backup DIR/x --recipient nobody", "begins with age1", 2},
		{"backup DIR/x --recipient AGE-SECRET-KEY-1QQQQ", "create a new key", 2},
		{"backup DIR/x --plain --passphrase-file DIR/pass", "cannot use --plain", 2},
		{"backup DIR/x --identity DIR/pass", "--identity requires --verify", 2},
		{"backup DIR/x --plain --keep 3", "FILE to be a directory", 2},
		{"backup DIR --plain --keep 0", "at least 1", 2},
		{"backup DIR/good --plain", "already exists", 1},
		{"backup DIR/no/x --plain", "failed to write backup", 1},
		{"backup /dev/null --plain --force", "not a regular file", 1},
		{"backup --verify DIR/missing", "no such file", 1},
		{"backup --verify DIR/text", "not a heddle backup", 1},
		{"backup --verify DIR/locked", "--identity FILE", 1},
		{"backup --verify DIR/locked --identity DIR/pass", "does not contain an age secret key", 1},
		{"backup --verify DIR/good --passphrase-file DIR/pass", "is not encrypted", 1},
		{"backup --verify - --passphrase-file -", "cannot read both", 1},
		{"restore DIR/text", "not a heddle backup", 1},
		{"restore DIR/good --yes", "already in a cluster", 1},
		{"restore", "requires an argument: FILE", 2},
	} {
		code, output := s.run("", c.line)
		if code != c.code || strings.Count(output, "\n") != 1 || !strings.Contains(output, c.output) {
			t.Errorf("heddle %s: exit %d, %s; want %q", c.line, code, output, c.output)
		}
	}
	if after := s.files(); !slices.Equal(after, before) {
		t.Errorf("files are %v, want %v", after, before)
	}
}

// --keep deletes only automatically named backups of this cluster.
func TestBackupKeepDeletesOldest(t *testing.T) {
	s := newBackupEnv(t)
	if code, output := s.run("", "backup DIR --plain"); code != 0 {
		t.Fatal(output)
	}
	newest := s.files()[0]
	nameAt := func(at string) string { return strings.Replace(newest, "20300102T030405Z", at, 1) }
	others := []string{"heddle-another-20200101T000000Z.backup", "mine.backup", nameAt("20200101T000000Z") + ".old", "pass"}
	for _, name := range append(others, nameAt("20290101T000000Z"), nameAt("20280101T000000Z"), nameAt("20270101T000000Z")) {
		s.write(name, "old", 0o600)
	}
	s.neverConnected = true
	if code, output := s.run("", "backup DIR --plain --force --keep 2"); code != 0 || len(s.files()) != 8 || !strings.Contains(output, "leader contact: last 3m ago") {
		t.Errorf("without a quorum: exit %d, %s leaves %v", code, output, s.files())
	}
	s.neverConnected = false
	want := append(others, nameAt("20290101T000000Z"), newest)
	slices.Sort(want)
	if code, output := s.run("", "backup DIR --plain --force --keep 2"); code != 0 || !slices.Equal(s.files(), want) {
		t.Errorf("exit %d, %s leaves %v, want %v", code, output, s.files(), want)
	}
}

// A failed write leaves no partial file and preserves the existing one.
func TestWriteFileAtomic(t *testing.T) {
	s := newBackupEnv(t)
	path := s.write("file", "old", 0o644)
	errDiskFull := errors.New("no space left on device")
	for _, replace := range []bool{true, false} {
		at := path
		if !replace {
			at += "2"
		}
		err := writeFileAtomic(at, replace, func(w io.Writer) error {
			_, err := io.WriteString(w, "half of")
			return errors.Join(err, errDiskFull)
		})
		if !errors.Is(err, errDiskFull) || !slices.Equal(s.files(), []string{"file", "pass"}) {
			t.Errorf("got files %v and error %v", s.files(), err)
		}
	}
	if b, err := os.ReadFile(path); string(b) != "old" {
		t.Errorf("existing file contains %q, %v; want it unchanged", b, err)
	}
}
