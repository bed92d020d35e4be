package main

import (
	"strings"

	qr "github.com/piglig/go-qr"
)

// qrMargin is the quiet zone that ISO/IEC 18004 requires around a code, in modules.
const qrMargin = 4

// qrBlocks maps whether the upper and the lower module are dark to the character that shows both.
var qrBlocks = map[[2]bool]string{
	{false, false}: " ",
	{true, false}:  "▀",
	{false, true}:  "▄",
	{true, true}:   "█",
}

// terminalQR returns text as a QR code, with two modules in each character. It sets black on white
// explicitly, because many scanners cannot read an inverted code.
func terminalQR(text string) (string, error) {
	code, err := qr.EncodeText(text, qr.Low)
	if err != nil {
		return "", err
	}

	const blackOnWhite, reset = "\x1b[30;107m", "\x1b[0m"
	var b strings.Builder
	b.WriteString("\n")
	for y := -qrMargin; y < code.Size()+qrMargin; y += 2 {
		b.WriteString(blackOnWhite)
		for x := -qrMargin; x < code.Size()+qrMargin; x++ {
			b.WriteString(qrBlocks[[2]bool{code.Module(x, y), code.Module(x, y+1)}]) // light outside the code
		}
		b.WriteString(reset + "\n")
	}
	return b.String(), nil
}
