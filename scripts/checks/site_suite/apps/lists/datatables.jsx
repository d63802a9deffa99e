import DataTable from "datatables.net";
import { app, format, items } from "./shared.jsx";

app.innerHTML = "<table></table>";
const columns = [
  { title: "ID", data: "id" },
  { title: "Item", data: "name", render: (_, type, item) => format(item) },
];
new DataTable(app.firstChild, { data: items, columns, pageLength: 15 });
