package main

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"slices"
	"strings"
	"unicode/utf16"
	"unicode/utf8"

	"filippo.io/age"
	"github.com/spf13/pflag"
	"golang.org/x/term"

	"github.com/heddle-net/heddle/cluster/backup"
	"github.com/heddle-net/heddle/internal/textfile"
	"github.com/heddle-net/heddle/overlay"
)

// secrets are files that have what opens a backup. No message repeats it.
type secrets struct {
	passphrase string // - is stdin
	identity   string // of age
}

func (s *secrets) flags(fs *pflag.FlagSet) {
	fs.StringVar(&s.passphrase, "passphrase-file", "",
		"`file` whose first line is the passphrase, or - for stdin; default is to ask")
	fs.StringVar(&s.identity, "identity", "",
		"`file` with a secret key of age, for a backup that was made with --recipient")
}

// open returns the keys to try on a backup.
func (s secrets) open(c *cli, h backup.Header) ([]age.Identity, error) {
	switch lock := h.Lock; {
	case lock == backup.Open:
		return nil, nil
	case lock == backup.Keys && s.identity == "":
		return nil, overlay.Errorf(overlay.Invalid,
			"the backup was made with --recipient; name the file that has the secret key, with --identity FILE")
	case lock == backup.Keys:
		raw, err := secretFile(s.identity)
		if err != nil {
			return nil, err
		}
		var text strings.Builder
		for line := range strings.Lines(textfile.Decode(raw)) {
			text.WriteString(strings.TrimSpace(line) + "\n")
		}
		keys, err := age.ParseIdentities(strings.NewReader(text.String()))
		if err != nil { // which may have a part of the key
			return nil, overlay.Errorf(overlay.Invalid, "%s has no secret key of age, as age-keygen makes them", s.identity)
		}
		return keys, nil
	}
	text, raw, err := c.readPassphrase(s.passphrase, false)
	if err != nil {
		return nil, err
	}
	var keys []age.Identity
	for _, candidate := range passphraseCandidates(text, raw, h.Level) {
		key, err := age.NewScryptIdentity(candidate)
		if err != nil {
			return nil, err
		}
		keys = append(keys, key)
	}
	if len(keys) == 0 {
		return nil, errEmptyPassphrase
	}
	return keys, nil
}

// passphraseCandidates returns the passphrases to try, most likely first. Versions before feature
// level 10 used the bytes of the file's first line as they were. Their backups open with that file,
// and with the typed passphrase if the file came from Notepad or PowerShell.
func passphraseCandidates(text string, raw []byte, level int) (out []string) {
	undecoded := func(raw []byte) string {
		line, _, _ := strings.Cut(string(raw), "\n")
		return strings.TrimSuffix(line, "\r")
	}
	all := []string{text, undecoded(raw), strings.TrimSpace(text)}
	if text != "" && level < overlay.CoexistenceLevel {
		all = append(all, "\ufeff"+text)
		for _, end := range []string{"\r\n", ""} {
			var file []byte
			for _, unit := range utf16.Encode([]rune("\ufeff" + text + end)) {
				file = binary.LittleEndian.AppendUint16(file, unit)
			}
			all = append(all, undecoded(file))
		}
	}
	for _, candidate := range all {
		if candidate != "" && !slices.Contains(out, candidate) {
			out = append(out, candidate)
		}
	}
	return out
}

var errEmptyPassphrase = overlay.Errorf(overlay.Invalid, "the passphrase is empty")

// passphrase returns the passphrase from a file or the terminal, where a fresh one is asked for twice.
func (c *cli) passphrase(file string, fresh bool) (string, error) {
	text, _, err := c.readPassphrase(file, fresh)
	if err == nil && text == "" {
		err = errEmptyPassphrase
	}
	return text, err
}

// readPassphrase also returns the undecoded input, and warns about characters that are hard to type.
func (c *cli) readPassphrase(file string, fresh bool) (text string, raw []byte, err error) {
	switch {
	case file == "-":
		if raw, err = textfile.ReadLine(c.in); err != nil {
			err = fmt.Errorf("read the passphrase: %w", err)
		}
		text = textfile.FirstLine(raw)
	case file != "":
		raw, err = secretFile(file)
		text = textfile.FirstLine(raw)
	default:
		if text, err = c.secret("Passphrase of the backup: "); err == nil && fresh && text != "" {
			var again string
			again, err = c.secret("The same once more: ")
			if err == nil && again != text {
				err = overlay.Errorf(overlay.Invalid, "the two passphrases differ")
			}
		}
		text = strings.TrimSuffix(text, "\r")
	}
	switch {
	case err != nil:
	case text != strings.TrimSpace(text):
		c.note("warning: the passphrase has leading or trailing spaces, which are part of it")
	case fresh && !utf8.ValidString(text):
		c.note("warning: the passphrase is not valid UTF-8, so it cannot be typed; keep a copy of the file, or save it as UTF-8")
	}
	return text, raw, err
}

// terminal is where somebody can be asked, if that is so.
func (c *cli) terminal() (fd int, is bool) {
	in, is := c.in.(*os.File)
	if !is {
		return 0, false
	}
	return int(in.Fd()), term.IsTerminal(int(in.Fd()))
}

// secret asks for one on a terminal, which does not show it.
func (c *cli) secret(prompt string) (string, error) {
	in, is := c.terminal()
	if !is {
		return "", overlay.Errorf(overlay.Invalid,
			"there is no terminal to ask for the passphrase; add --passphrase-file FILE")
	}
	fmt.Fprint(c.err, prompt)
	text, err := term.ReadPassword(in)
	fmt.Fprintln(c.err)
	return string(text), err
}

// secretFile reads a file that nobody but its owner may read. A pipe is nobody else's.
func secretFile(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return nil, err
	}
	mode := st.Mode()
	if mode.IsRegular() && mode.Perm()&0o077 != 0 && runtime.GOOS != "windows" {
		return nil, overlay.Errorf(overlay.Denied, "others than its owner can use %s (mode %04o); run `chmod 600 %[1]s`, and change the secret if they could read it", path, mode.Perm())
	}
	const most = 1 << 20
	text, err := io.ReadAll(io.LimitReader(f, most+1))
	if err == nil && len(text) > most {
		err = errors.New(path + " is too long for a secret")
	}
	return text, err
}

// recipient reads a public key of age.
func recipient(option, text string) (age.Recipient, error) {
	if strings.HasPrefix(strings.ToUpper(text), "AGE-SECRET-KEY-") {
		return nil, overlay.Errorf(overlay.Invalid, "%s has a secret key, which others can read now; make a new one, and give its public key, which begins with age1", option)
	}
	all, err := age.ParseRecipients(strings.NewReader(text))
	if err != nil {
		return nil, overlay.Errorf(overlay.Invalid,
			"%s %q is no public key of age; such a key begins with age1", option, text)
	}
	return all[0], nil
}
