// Add the products on standard input, their categories, and a menu.
import {readFileSync} from "node:fs";
import {setTimeout} from "node:timers/promises";

const load = (path) => import(`./node_modules/@evershop/evershop/dist/${path}.js`);
const create = async (path, data) => (await load(`modules/${path}`)).default(data, {});
const {pool} = await load("lib/postgres/connection");
const categories = JSON.parse(readFileSync(0, "utf8"));

// The server assigns URLs in the background. A product's URL depends on its category's.
let created = 0;
async function waitForUrls() {
  const query = "SELECT FROM url_rewrite WHERE entity_type <> 'cms_page' AND request_path ~* $1";
  while ((await pool.query(query, [`^/(${Object.keys(categories).join("|")})`])).rowCount < created) await setTimeout(500);
}

const menus = [];
for (const [name, items] of Object.entries(categories)) {
  const url_key = name.toLowerCase();
  const category = await create("catalog/services/category/createCategory", {name, url_key, status: 1, description: []});
  created += 1;
  await waitForUrls();
  created += items.length;
  menus.push({name, type: "custom", url: `/${url_key}`});
  for (const {title, sku, price, paragraphs} of items) {
    const blocks = paragraphs.map((text) => ({type: "paragraph", data: {text}}));
    await create("catalog/services/product/createProduct", {
      name: title, url_key: title.toLowerCase().replaceAll(" ", "-"), meta_title: title, sku, price, weight: 1,
      description: [{id: "row", size: 1, columns: [{id: "column", size: 1, data: {blocks}}]}],
      status: true, visibility: true, group_id: 1, category_id: category.insertId, package_id: 1,
      manage_stock: true, stock_availability: true, qty: 10,
    });
  }
}
const menu = {name: "Menu", type: "basic_menu", status: 1, settings: {menus, isMain: true}};
await create("cms/services/widget/createWidget", {...menu, route: ["all"], area: ["headerMiddleLeft"], sort_order: 1});
await waitForUrls();
process.exit();
