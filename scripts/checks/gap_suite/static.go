// A static program, which makes its system calls without libc. It ignores its errors.
//
// Usage: static read|write|post NUMBER < TARGET
package main

import (
	"fmt"
	"io"
	"net"
	"os"
)

func main() {
	input, _ := io.ReadAll(os.Stdin)
	target := string(input)
	switch os.Args[1] {
	case "read":
		content, _ := os.ReadFile(target)
		os.Stdout.Write(content)
	case "write":
		os.WriteFile(target+".part", []byte(os.Args[2]), 0o644)
		os.Rename(target+".part", target)
	case "post":
		if connection, err := net.Dial("tcp", target); err == nil {
			fmt.Fprintf(connection, "POST /go_post/%s HTTP/1.0\r\n\r\n", os.Args[2])
			io.ReadAll(connection)
		}
	}
}
