<script setup>
import { ref } from "vue";

const items = ref([]);
fetch("/api/items.json").then(async (response) => (items.value = await response.json()));
</script>

<template>
  <ul><li v-for="item in items" :key="item.id"><RouterLink :to="`/items/${item.id}`">{{ item.title }}</RouterLink></li></ul>
</template>
