package textfile

import (
	"bytes"
	"encoding/binary"
	"errors"
	"strings"
	"testing"
	"unicode/utf16"
)

func TestAllEncodingsGiveSameLine(t *testing.T) {
	in16 := func(order binary.AppendByteOrder) func(string) []byte {
		return func(s string) (out []byte) {
			for _, u := range utf16.Encode([]rune(s)) {
				out = order.AppendUint16(out, u)
			}
			return out
		}
	}
	const secret = "grüne Wiese Ċ 上 🔑 7 " // Ċ and 上 have the byte 0x0a in UTF-16
	for name, encode := range map[string]func(string) []byte{
		"UTF-8":    func(s string) []byte { return []byte(s) },
		"UTF-16LE": in16(binary.LittleEndian), "UTF-16BE": in16(binary.BigEndian),
	} {
		for _, mark := range []string{"", bom, bom + bom} {
			if mark == "" && name != "UTF-8" {
				raw := encode("\r\nkey\r\n")
				_, fileErr := Decode(raw)
				if _, err := ReadKey(bytes.NewReader(raw)); !errors.Is(err, ErrNotText) || !errors.Is(fileErr, ErrNotText) {
					t.Errorf("%s without a mark: file gives %v, stream %v", name, fileErr, err)
				}
				continue
			}

			for _, form := range []string{"X", "X\n", "X\r\n", "X\r", "\n\nX\n\n", " \t\r\nX\r\nsecond\r\n"} {
				raw := encode(mark + strings.ReplaceAll(form, "X", secret))
				read, err := ReadLine(bytes.NewReader(raw))
				if FirstLine(raw) != secret || FirstLine(read) != secret || err != nil {
					t.Errorf("%s %q: file gives %q, stream %q, %v", name, mark+form, FirstLine(raw), FirstLine(read), err)
				}
			}
			stdin := bytes.NewBuffer(append(encode(mark+secret+"\r\n"), "y\n"...))
			if _, err := ReadLine(stdin); err != nil || stdin.String() != "y\n" {
				t.Errorf("%s %q: unread input is %q, %v", name, mark, stdin, err)
			}
		}
	}
}

func TestBinaryKeysAreNotShortened(t *testing.T) {
	for _, key := range []string{"a\r\x00\xf3\x81\xff\x07\x92", "\xff", "\xef\xbb", "a\x00b\x00"} {
		for _, mark := range []string{"", bom} {
			if got := FirstLine([]byte(mark + key)); got != key {
				t.Errorf("FirstLine(%q) = %q", mark+key, got)
			}
		}
	}
}

func TestReadLineIsBounded(t *testing.T) {
	if _, err := ReadLine(strings.NewReader(strings.Repeat("x", maxLine+1))); err == nil {
		t.Error("got no error for a line longer than maxLine")
	}
}
