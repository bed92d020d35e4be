package main

import (
	"io"
	"os"

	"golang.org/x/sys/windows"
)

// enableEscapes makes a console interpret escape sequences, which the classic one otherwise prints as text. It
// reports false if the console is too old for that.
func enableEscapes(w io.Writer) bool {
	f, ok := w.(*os.File)
	if !ok {
		return false
	}

	var mode uint32
	console := windows.Handle(f.Fd())
	if windows.GetConsoleMode(console, &mode) != nil {
		return false
	}
	return windows.SetConsoleMode(console, mode|windows.ENABLE_PROCESSED_OUTPUT|windows.ENABLE_VIRTUAL_TERMINAL_PROCESSING) == nil
}
