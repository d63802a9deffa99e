// Copy buttons for commands, and the join command on /join.
"use strict";

// Browsers do not send a link's fragment, which holds the invite, so only a script can complete the command.
const placeholder = document.getElementById("placeholder");
function completeJoinCommand() {
  // The user pastes this into a shell, so accept only the characters of a join link.
  const isComplete = /^[\w.:/[\]%~-]+#[\w-]*\.\w*$/.test(location.href);
  document.getElementById("join").textContent = `swarm-worker '${isComplete ? location.href : "LINK"}'`;
  placeholder.hidden = isComplete;
}
if (placeholder) {
  completeJoinCommand();
  addEventListener("hashchange", completeJoinCommand);
}

for (const button of document.querySelectorAll(".copyable button")) {
  button.hidden = false;
  button.addEventListener("click", () => {
    getSelection().selectAllChildren(button.previousElementSibling);
    // navigator.clipboard is unavailable on plain HTTP, which roots on a local network use.
    button.textContent = document.execCommand("copy") ? "Copied" : "Press Ctrl-C";
  });
}
