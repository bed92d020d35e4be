// Package textfile normalizes the small text files that people write for heddle: secrets and the
// configuration. Editors and shells, especially on Windows, add bytes that the author cannot see, such
// as byte order marks, or save the text as UTF-16.
package textfile

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"unicode/utf16"
	"unicode/utf8"
)

const bom = "\ufeff"

// Decode converts UTF-16 to UTF-8, removes a byte order mark and converts line endings to LF.
// Data that is not text, such as a random key, is returned unchanged.
func Decode(raw []byte) string {
	text := string(raw)
	if order := utf16Order(raw); order != nil {
		units := make([]uint16, len(raw)/2)
		for i := range units {
			units[i] = order.Uint16(raw[2*i:])
		}
		text = string(utf16.Decode(units))
	}

	text = strings.ReplaceAll(strings.TrimLeft(text, bom), "\r\n", "\n")
	if utf8.ValidString(text) {
		text = strings.ReplaceAll(text, "\r", "\n")
	}
	return text
}

// utf16Order returns the byte order of UTF-16 text, or nil for anything else. Without a byte order
// mark, it is recognized by the zero bytes of its Latin characters.
func utf16Order(raw []byte) binary.ByteOrder {
	var zeros [2]int // at even and at odd offsets
	for i, b := range raw {
		if b == 0 {
			zeros[i%2]++
		}
	}

	units := len(raw) / 2
	switch {
	case bytes.HasPrefix(raw, []byte{0xff, 0xfe}):
		return binary.LittleEndian
	case bytes.HasPrefix(raw, []byte{0xfe, 0xff}):
		return binary.BigEndian
	case units > 0 && 2*zeros[1] > units:
		return binary.LittleEndian
	case units > 0 && 2*zeros[0] > units:
		return binary.BigEndian
	}
	return nil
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
	return Decode(raw), err
}

// FirstLine returns the first line that is not blank, with any spaces around it, or "".
func FirstLine(raw []byte) string {
	line, _ := firstLine(raw)
	return line
}

// firstLine is FirstLine, and also reports whether the line has ended.
func firstLine(raw []byte) (line string, terminated bool) {
	for line := range strings.Lines(Decode(raw)) {
		if strings.TrimSpace(line) != "" {
			return strings.CutSuffix(line, "\n")
		}
	}
	return "", false
}

// maxLine bounds what ReadLine reads, in bytes.
const maxLine = 1 << 16

// ReadLine returns the undecoded bytes up to the end of the first line that is not blank. It reads
// no further, because the rest of standard input may be the answer to a prompt.
func ReadLine(r io.Reader) (raw []byte, err error) {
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
		if !endsWithNewline(raw) {
			continue
		}
		if _, terminated := firstLine(raw); terminated {
			return raw, nil
		}
	}
	return nil, errors.New("the first line is too long for a secret")
}

// endsWithNewline reports whether undecoded text, which may be UTF-16, ends with a newline.
func endsWithNewline(raw []byte) bool {
	n := len(raw)
	if n == 0 || (raw[n-1] != '\n' && raw[n-1] != 0) {
		return false
	}
	if order := utf16Order(raw); order != nil {
		return n%2 == 0 && order.Uint16(raw[n-2:]) == '\n'
	}
	return raw[n-1] == '\n'
}
