package main

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"filippo.io/age"

	"github.com/heddle-net/heddle/cluster/backup"
	"github.com/heddle-net/heddle/overlay/policy"
)

// powershell returns ASCII text as Windows PowerShell's > operator writes it.
func powershell(text string) string {
	return "\xff\xfe" + strings.Join(strings.Split(text+"\r\n", ""), "\x00") + "\x00"
}

func TestSecretFilesAreNormalised(t *testing.T) {
	s := newBackupEnv(t)
	for _, file := range []string{"\ufeff" + secretPhrase, powershell(secretPhrase), "\r\n\r\n" + secretPhrase + "\r\n"} {
		var warnings bytes.Buffer
		for _, from := range []string{"-", s.write("pass", file, 0o600)} {
			c := &cli{in: strings.NewReader(file), err: &warnings}
			if got, err := c.passphrase(from, true); got != secretPhrase || err != nil || warnings.Len() > 0 {
				t.Errorf("passphrase %q from %s: %q, %v, %s", file, from, got, err, &warnings)
			}
		}
		if got, err := (&cli{in: strings.NewReader(file)}).promptUnlockKey(); got != secretPhrase || err != nil {
			t.Errorf("unlock key %q: %q, %v", file, got, err)
		}
		if got, err := (&cli{}).readToken(nil, "", s.write("token", file, 0o600)); got != secretPhrase || err != nil {
			t.Errorf("token %q: %q, %v", file, got, err)
		}
	}
	for file, want := range map[string]string{"secret \n": "trailing spaces", "gr\xfcn\n": "not valid UTF-8"} {
		var warnings bytes.Buffer
		got, err := (&cli{in: strings.NewReader(file), err: &warnings}).passphrase("-", true)
		if got+"\n" != file || err != nil || !strings.Contains(warnings.String(), want) {
			t.Errorf("passphrase %q: %q, %v, warnings %q", file, got, err, &warnings)
		}
	}
	//lint:ignore SA1019 users have such keys
	key, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	s.write("key", powershell("# mine\r\n"+key.String()+" "), 0o600)
	for _, line := range []string{"backup DIR/b --recipient " + key.Recipient().String(), "backup --verify DIR/b --identity DIR/key"} {
		if code, output := s.run("", line); code != 0 {
			t.Errorf("%s: exit %d, %s", line, code, output)
		}
	}
}

// Earlier versions encrypted with the undecoded first line of the file.
func TestBackupsFromUndecodedPassphrasesOpen(t *testing.T) {
	s := newBackupEnv(t)
	state, err := os.ReadFile("../../cluster/state/testdata/snapshot-level9.json")
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range []string{"\ufeff" + secretPhrase + "\r\n", powershell(secretPhrase)} {
		line, _, _ := strings.Cut(file, "\n")
		to, err := age.NewScryptRecipient(strings.TrimSuffix(line, "\r"))
		if err != nil {
			t.Fatal(err)
		}
		to.SetWorkFactor(4)
		var old bytes.Buffer
		if _, err := backup.Write(&old, state, "old", time.Now(), to); err != nil {
			t.Fatal(err)
		}
		s.write("old", old.String(), 0o600)
		for pass, want := range map[string]int{file: 0, secretPhrase: 0, "another": 1} {
			s.write("pass", pass, 0o600)
			if code, output := s.run("", "backup --verify DIR/old --passphrase-file DIR/pass"); code != want {
				t.Errorf("made with %q, opened with %q: exit %d, %s", file, pass, code, output)
			}
		}
	}
}

func TestConfigFileIsNormalised(t *testing.T) {
	path := filepath.Join(t.TempDir(), "heddle.toml")
	for _, text := range []string{"\ufefflog-level = \"WARN\"\r\n", powershell(`log-level = "Warning"`)} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		cfg, err := readConfig(path, true)
		if err != nil {
			t.Fatal(err)
		}
		if level, err := cfg.Level(); err != nil || level.String() != "WARN" {
			t.Errorf("%q: level %v, %v", text, level, err)
		}
	}
}

func TestUTF16WithoutMarkIsRefused(t *testing.T) {
	s := newBackupEnv(t)
	if err := os.Mkdir(filepath.Join(s.dir, "heddle"), 0o700); err != nil {
		t.Fatal(err)
	}
	for _, file := range []string{powershell(secretPhrase)[2:], "\x00g\x00r\x00\xfc\x00n\x00\n", "\x3f\x04\x30\x04\x40\x04\r\x00\n\x00"} {
		path := s.write("heddle/context", file, 0o600)
		c := func() *cli { return &cli{in: strings.NewReader(file)} }
		errorOf := func(_ any, err error) error { return err }
		for reader, err := range map[string]error{
			"configuration":         errorOf(readConfig(path, true)),
			"current context":       errorOf(contexts(s.dir).current()),
			"identity":              errorOf(readIdentities(path)),
			"passphrase file":       errorOf(c().passphrase(path, true)),
			"passphrase from stdin": errorOf(c().passphrase("-", true)),
			"token":                 errorOf(c().readToken(nil, "", path)),
			"unlock key":            errorOf(c().promptUnlockKey()),
			"policy":                errorOf(policy.Parse([]byte(file))),
		} {
			if err == nil || !strings.Contains(err.Error(), "UTF-16 without a byte order mark does; save it as UTF-8") {
				t.Errorf("%s %q: got %v", reader, file, err)
			}
		}
		if code, output := s.run("", "apply DIR/heddle/context"); code == 0 || !strings.Contains(output, "context: invalid text") {
			t.Errorf("cluster file %q: exit %d, %s", file, code, output)
		}
	}
}
