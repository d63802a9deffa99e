// Copy buttons for commands, and the link in the commands on /join.
"use strict";

// Browsers do not send a link's fragment, which holds the invite, so only a script can complete the command.
const placeholder = document.getElementById("placeholder");
const commands = new Map([...document.querySelectorAll(".steps .copyable code")].map(code => [code, code.textContent]));
function completeCommands() {
  // Social sites and newsletters add a query to links.
  const link = location.origin + location.pathname + location.hash;
  // The user pastes these into a shell, so accept only the characters of a join link.
  const match = /^([\w.:/[\]%~-]+)\/join#[\w.-]*\.\w*$/.exec(link);
  // The visitor may reach the root at another address than the one it publishes, for example through a tunnel.
  const publishedUrl = document.querySelector(".steps").dataset.root;
  for (const [code, text] of commands) {
    code.textContent = match ? text.replaceAll(publishedUrl, match[1]).replace("'LINK'", `'${link}'`) : text;
  }
  placeholder.hidden = match !== null;
}
if (placeholder) {
  completeCommands();
  addEventListener("hashchange", completeCommands);
}

const copyButtons = document.querySelectorAll(".copyable button");
for (const button of copyButtons) {
  button.hidden = false;
  button.addEventListener("click", () => {
    for (const other of copyButtons) other.textContent = "Copy";
    getSelection().selectAllChildren(button.previousElementSibling);
    // navigator.clipboard is unavailable on plain HTTP, which roots on a local network use.
    button.textContent = document.execCommand("copy") ? "Copied" : "Press Ctrl-C";
  });
}
