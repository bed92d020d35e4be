package main

import (
	"bytes"
	"encoding/binary"
	"io"
	"slices"
	"strings"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/heddle-net/heddle/internal/textfile"
)

// This file repeats how earlier versions derived a passphrase from a file. Their backups depend on every
// detail of it, so it must not follow changes to package textfile.

// rawPassphraseLevel is the feature level below which a backup may have been sealed with undecoded bytes.
const rawPassphraseLevel = 10

// passphraseCandidates returns the passphrases to try, most likely first. Versions before feature
// level 10 used the bytes of the file's first line as they were. Their backups open with that file,
// and with the typed passphrase if the file came from Notepad or PowerShell. Later ones guessed the
// encoding, from the whole of a file but from only the first line of stdin.
func passphraseCandidates(text string, raw []byte, level int) (candidates []string) {
	undecoded := func(raw []byte) string {
		line, _, _ := strings.Cut(string(raw), "\n")
		return strings.TrimSuffix(line, "\r")
	}
	fromFile, _ := guessFirstLine(raw)
	piped, _ := textfile.ReadUntil(bytes.NewReader(raw), hasGuessedLine) // a longer line was refused
	fromStdin, _ := guessFirstLine(piped)
	all := []string{text, fromFile, fromStdin, undecoded(raw), strings.TrimSpace(text), strings.TrimSpace(fromFile)}

	for _, typed := range []string{text, fromFile} {
		if typed != "" && level < rawPassphraseLevel {
			all = append(all, "\ufeff"+typed)
			for _, end := range []string{"\r\n", ""} {
				all = append(all, undecoded(encodeUTF16LE("\ufeff"+typed+end)))
			}
		}
	}

	for _, candidate := range all {
		if candidate != "" && !slices.Contains(candidates, candidate) {
			candidates = append(candidates, candidate)
		}
	}
	return candidates
}

// readExistingPassphrase reads as far as any version has read for the passphrase of a new backup.
func readExistingPassphrase(r io.Reader) ([]byte, error) {
	var read bytes.Buffer
	r = io.TeeReader(r, &read)
	line, err := textfile.ReadLine(r)
	if err != nil {
		return nil, err
	}
	_, _ = textfile.ReadUntil(io.MultiReader(bytes.NewReader(line), r), hasGuessedLine) // line is still a candidate
	return read.Bytes(), nil
}

// isUnmarkedUTF16 tells text with NUL bytes from a random key, which may have some too. It is true for all that earlier
// versions decoded without a byte order mark, so that no such file becomes a different passphrase unnoticed.
func isUnmarkedUTF16(raw []byte) bool {
	_, err := textfile.Decode(raw)
	isMarked := bytes.HasPrefix(raw, []byte{0xff, 0xfe}) || bytes.HasPrefix(raw, []byte{0xfe, 0xff})
	return err != nil && !isMarked && (guessByteOrder(raw) != nil || utf8.Valid(raw))
}

// guessFirstLine returns the first line that is not blank, and reports whether it has ended.
func guessFirstLine(raw []byte) (line string, terminated bool) {
	text := string(raw)
	if order := guessByteOrder(raw); order != nil {
		units := make([]uint16, len(raw)/2)
		for i := range units {
			units[i] = order.Uint16(raw[2*i:])
		}
		text = string(utf16.Decode(units))
	}

	text = strings.ReplaceAll(strings.TrimLeft(text, "\ufeff"), "\r\n", "\n")
	if utf8.ValidString(text) {
		text = strings.ReplaceAll(text, "\r", "\n")
	}
	for line := range strings.Lines(text) {
		if strings.TrimSpace(line) != "" {
			return strings.CutSuffix(line, "\n")
		}
	}
	return "", false
}

// hasGuessedLine reports whether raw has a line that is not blank, and ends with a newline in its guessed encoding.
func hasGuessedLine(raw []byte) bool {
	n := len(raw)
	if raw[n-1] != '\n' && raw[n-1] != 0 {
		return false
	}

	endsWithNewline := raw[n-1] == '\n'
	if order := guessByteOrder(raw); order != nil {
		endsWithNewline = n%2 == 0 && order.Uint16(raw[n-2:]) == '\n'
	}
	if !endsWithNewline {
		return false
	}
	_, terminated := guessFirstLine(raw)
	return terminated
}

// guessByteOrder returns the byte order of UTF-16 text, or nil for anything else. Without a byte order
// mark, it is recognized by the zero bytes of its Latin characters.
func guessByteOrder(raw []byte) binary.ByteOrder {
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

func encodeUTF16LE(text string) (encoded []byte) {
	for _, unit := range utf16.Encode([]rune(text)) {
		encoded = binary.LittleEndian.AppendUint16(encoded, unit)
	}
	return encoded
}
