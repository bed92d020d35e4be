// Package textfile normalizes the small text files that people write for heddle: secrets and the
// configuration. Editors and shells, especially on Windows, add bytes that the author cannot see, such
// as byte order marks, or save the text as UTF-16.
package textfile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"unicode/utf8"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

const bom = "\ufeff"

// ErrNotText means that the input has a NUL character.
var ErrNotText = errors.New("invalid text: it contains NUL bytes, as UTF-16 without a byte order mark does; save it as UTF-8")

// Decode converts UTF-16 with a byte order mark to UTF-8, removes the mark and converts line
// endings to LF. Its only error is ErrNotText.
func Decode(raw []byte) (string, error) {
	text := normalize(raw)
	if strings.Contains(text, "\x00") {
		return "", ErrNotText
	}
	return text, nil
}

// toUTF8 leaves data without a byte order mark unchanged.
func toUTF8(raw []byte) []byte {
	text, _, _ := transform.Bytes(unicode.BOMOverride(transform.Nop), raw) // invalid UTF-16 becomes U+FFFD
	return text
}

func normalize(raw []byte) string {
	text := strings.ReplaceAll(strings.TrimLeft(string(toUTF8(raw)), bom), "\r\n", "\n")
	if utf8.ValidString(text) { // in a random key, CR ends no line
		text = strings.ReplaceAll(text, "\r", "\n")
	}
	return text
}

// MaxSize is the size of the largest file that Read accepts, in bytes.
const MaxSize = 1 << 20

// Read returns the decoded contents of a file.
func Read(path string) (string, error) {
	f, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer f.Close()

	raw, err := io.ReadAll(io.LimitReader(f, MaxSize+1))
	if len(raw) > MaxSize {
		return "", fmt.Errorf("%s is too large (more than %d MiB); check that it is the right file", path, MaxSize>>20)
	}
	if err != nil {
		return "", err
	}

	text, err := Decode(raw)
	if err != nil {
		return "", fmt.Errorf("%s: %w", path, err)
	}
	return text, nil
}

// FirstLine returns the first line that is not blank, with any spaces around it, or "". Unlike
// Decode, it accepts binary data, which a passphrase may be.
func FirstLine(raw []byte) string {
	line, _ := firstLine(raw)
	return line
}

// firstLine is FirstLine, and also reports whether the line has ended.
func firstLine(raw []byte) (line string, terminated bool) {
	for line := range strings.Lines(normalize(raw)) {
		if strings.TrimSpace(line) != "" {
			return strings.CutSuffix(line, "\n")
		}
	}
	return "", false
}

// ReadKey returns the first line that is not blank, without the spaces around it. It reads like ReadLine.
func ReadKey(r io.Reader) (string, error) {
	raw, err := ReadLine(r)
	if err != nil {
		return "", err
	}
	if _, err := Decode(raw); err != nil {
		return "", err
	}
	return strings.TrimSpace(FirstLine(raw)), nil
}

// maxLine bounds what ReadUntil reads, in bytes.
const maxLine = 1 << 16

// ReadLine returns the undecoded bytes up to the end of the first line that is not blank. It reads
// no further, because the rest of standard input may be the answer to a prompt.
func ReadLine(r io.Reader) (raw []byte, err error) { return ReadUntil(r, hasLine) }

// ReadUntil reads single bytes until isComplete accepts all that it has read, or the input ends.
func ReadUntil(r io.Reader, isComplete func(raw []byte) bool) (raw []byte, err error) {
	b := make([]byte, 1)
	for len(raw) < maxLine {
		_, err := io.ReadFull(r, b)
		if err == io.EOF {
			return raw, nil
		}
		if err != nil {
			return nil, err
		}

		raw = append(raw, b[0])
		if isComplete(raw) {
			return raw, nil
		}
	}
	return nil, errors.New("the first line is too long for a secret")
}

// hasLine reports whether undecoded text has a line that is not blank, and ends with a newline.
func hasLine(raw []byte) bool {
	lastUnit := raw[max(0, len(raw)-2):]
	if !bytes.Contains(lastUnit, []byte("\n")) || !bytes.HasSuffix(toUTF8(raw), []byte("\n")) {
		return false
	}
	_, terminated := firstLine(raw)
	return terminated
}
